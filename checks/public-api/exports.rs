//! Finds the items that users can import from a crate, and the types that their signatures name.
//!
//! Rustdoc describes each crate in a JSON file of its own. An item is identified across files by
//! the path of its definition, such as `quorate_node::io::NodeFailure`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use serde_json::Value;

/// Rustdoc's description of one crate.
pub struct Crate {
    json: Value,
    /// The ids of the crate's own items by the paths of their definitions. A trait and its derive
    /// macro share a path.
    ids: BTreeMap<String, Vec<u64>>,
    /// Whether the crate makes no promise about its API.
    pub is_internal: bool,
}

/// The crates of the workspace by their names in code, such as `quorate_raft`.
pub struct Workspace(pub BTreeMap<String, Crate>);

/// An item: the name of its crate, and its id there.
pub type ItemId<'a> = (&'a str, u64);

impl Crate {
    pub fn new(json: Value, is_internal: bool) -> Result<Crate, Box<dyn Error>> {
        let mut ids = BTreeMap::<_, Vec<_>>::new();
        for (id, summary) in json["paths"].as_object().ok_or("rustdoc has listed no paths")? {
            if summary["crate_id"] == 0 {
                ids.entry(join_path(summary)).or_default().push(id.parse()?);
            }
        }
        Ok(Crate { json, ids, is_internal })
    }

    fn item(&self, id: u64) -> &Value {
        &self.json["index"][id.to_string()]
    }

    /// The path of the definition of an item of any crate. Private and hidden items may have none.
    fn path(&self, id: u64) -> Option<String> {
        self.json["paths"].get(id.to_string()).map(join_path)
    }

    /// The paths of the types and traits that a part of a signature names.
    fn named_types(&self, value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(fields) => {
                if let (Some(name), Some(id)) = (value["path"].as_str(), value["id"].as_u64()) {
                    found.insert(self.path(id).unwrap_or_else(|| name.to_owned()));
                }
                fields.values().for_each(|field| self.named_types(field, found));
            }
            Value::Array(values) => values.iter().for_each(|value| self.named_types(value, found)),
            _ => {}
        }
    }

    /// The fields, variants, methods and implementations of an item.
    fn members(&self, id: u64) -> Vec<u64> {
        let inner = &self.item(id)["inner"];
        let lists = [
            &inner["struct"]["kind"]["plain"]["fields"],
            &inner["struct"]["kind"]["tuple"],
            &inner["struct"]["impls"],
            &inner["enum"]["variants"],
            &inner["enum"]["impls"],
            &inner["variant"]["kind"]["struct"]["fields"],
            &inner["variant"]["kind"]["tuple"],
            &inner["trait"]["items"],
            &inner["impl"]["items"],
        ];
        lists.into_iter().flat_map(ids_in).collect()
    }
}

impl Workspace {
    /// All items that can be imported from a crate, also those that it re-exports from other crates
    /// of the workspace.
    pub fn exports<'a>(&'a self, name: &'a str) -> BTreeSet<ItemId<'a>> {
        let mut exports = BTreeSet::new();
        let mut pending = Vec::from_iter(self.0[name].json["root"].as_u64().map(|id| (name, id)));
        while let Some((name, id)) = pending.pop() {
            if !exports.insert((name, id)) {
                continue;
            }

            let inner = &self.0[name].item(id)["inner"];
            pending.extend(ids_in(&inner["module"]["items"]).map(|id| (name, id)));
            if let Some(target) = inner["use"]["id"].as_u64() {
                pending.extend(self.definitions((name, target)));
            }
        }
        exports
    }

    /// Finds an item in the crate that defines it. The result is empty for an item of a third
    /// party.
    fn definitions<'a>(&'a self, (name, id): ItemId<'a>) -> Vec<ItemId<'a>> {
        if self.0[name].item(id)["crate_id"] == 0 {
            return vec![(name, id)];
        }

        let path = self.0[name].path(id).unwrap_or_default();
        let Some((name, defining)) = self.0.get_key_value(crate_of(&path)) else {
            return Vec::new();
        };
        defining.ids.get(&path).into_iter().flatten().map(|id| (name.as_str(), *id)).collect()
    }

    /// The path of the definition of an item.
    pub fn path(&self, (name, id): ItemId<'_>) -> Option<String> {
        self.0[name].path(id)
    }

    /// The types in the signatures of an item and of its members that users cannot import, each
    /// with the member that names it.
    pub fn unimportable_types(
        &self,
        (name, id): ItemId<'_>,
        is_importable: &impl Fn(&str) -> bool,
    ) -> BTreeSet<(String, String)> {
        let krate = &self.0[name];
        let mut problems = BTreeSet::new();
        let mut pending = vec![(id, krate.path(id).unwrap_or_default())];
        while let Some((id, label)) = pending.pop() {
            let inner = &krate.item(id)["inner"];
            let mut types = BTreeSet::new();
            krate.named_types(inner, &mut types);
            types.retain(|path| !is_importable(path));

            // Users never have to name what a trait implementation is about: `From<Private>` is
            // merely of no use to them. But they do see the associated types of the implementations
            // that they can use.
            let is_trait_impl = !inner["impl"]["trait"].is_null();
            if is_trait_impl && (!types.is_empty() || !inner["impl"]["blanket_impl"].is_null()) {
                continue;
            }

            problems.extend(types.into_iter().map(|path| (path, label.clone())));
            for member in krate.members(id) {
                let label = match krate.item(member)["name"].as_str() {
                    Some(name) => format!("{label}::{name}"),
                    None => label.clone(),
                };
                pending.push((member, label));
            }
        }
        problems
    }
}

/// The first segment of a path.
pub fn crate_of(path: &str) -> &str {
    path.split("::").next().unwrap_or(path)
}

fn join_path(summary: &Value) -> String {
    let segments = summary["path"].as_array().into_iter().flatten().filter_map(Value::as_str);
    Vec::from_iter(segments).join("::")
}

fn ids_in(list: &Value) -> impl Iterator<Item = u64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_u64)
}

//! `quorate acls`: lists access control entries, and adds or removes them.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::{ArgGroup, Args, Subcommand};
use quorate::metadata::authorizer::{CLUSTER_NAME, CidrRange, Principal};
use quorate::metadata::{AclOperation, AclPermission, PatternType, ResourceType, check_topic_name};
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::protocol::messages::delete_acls::DeleteAclsFilter;
use quorate::protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use quorate_controller::__private::{
    acl_operation_name, check_principal, check_subject, has_stray_characters,
};
use quorate_kafka_node::audit::resource_type_name;
use quorate_kafka_node::controller::format_host;
use quorate_runtime::tls::{certificate_subject, certificates_from_pem};

use super::{ClientArgs, NO_RESULT, check_error, first_retriable_error, format_table};
use crate::output;

/// List, add and remove ACLs.
///
/// The principal needs Describe on the cluster to list ACLs, and Alter to change them.
#[derive(Debug, Args)]
pub struct Acls {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List all ACLs.
    List(ClientArgs),
    /// Allow or deny an operation on a topic, a group, a transactional id or the cluster.
    Add(Entry),
    /// Remove the ACL that `add` has created with the same options.
    Remove(Entry),
    /// Print the principal of a certificate, for ACLs and super.users.
    ///
    /// A listener with ssl.principal.mapping.rules applies those rules to the printed name.
    Principal {
        /// The certificate, as PEM or DER. Of a chain, the first certificate counts.
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("resource").required(true))]
struct Entry {
    /// The principal, such as User:alice.
    #[arg(long)]
    principal: String,
    /// Do not check the spelling of the principal, because mapping rules or SASL produce that name.
    #[arg(long)]
    verbatim: bool,
    /// The operation, such as Read, Write, Alter, ClusterAction or All.
    #[arg(long, value_parser = parse_operation)]
    operation: AclOperation,
    /// The topic, or * for all topics.
    #[arg(long, group = "resource")]
    topic: Option<String>,
    /// All topics whose names begin with this text.
    #[arg(long, value_name = "TEXT", group = "resource")]
    topic_prefix: Option<String>,
    /// The consumer group, or * for all groups.
    #[arg(long, group = "resource")]
    group: Option<String>,
    /// All groups whose names begin with this text.
    #[arg(long, value_name = "TEXT", group = "resource")]
    group_prefix: Option<String>,
    /// The transactional id, or * for all.
    #[arg(long, value_name = "ID", group = "resource")]
    transactional_id: Option<String>,
    /// All transactional ids that begin with this text.
    #[arg(long, value_name = "TEXT", group = "resource")]
    transactional_id_prefix: Option<String>,
    /// The cluster.
    #[arg(long, group = "resource")]
    cluster: bool,
    /// The client's IP address, a range such as 10.0.0.0/8, or * for all.
    #[arg(long, default_value = "*")]
    host: String,
    /// Deny the operation instead of allowing it.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    client: ClientArgs,
}

impl Acls {
    /// Runs the subcommand.
    pub fn run(&self) -> anyhow::Result<bool> {
        match &self.command {
            Command::List(client) => list(client)?,
            Command::Add(entry) => entry.add()?,
            Command::Remove(entry) => entry.remove()?,
            Command::Principal { file } => print_principal(file)?,
        }
        Ok(true)
    }
}

fn list(client: &ClientArgs) -> anyhow::Result<()> {
    let request = DescribeAclsRequest {
        resource_type_filter: ResourceType::ANY.0,
        pattern_type_filter: PatternType::ANY.0,
        operation: AclOperation::ANY.0,
        permission_type: AclPermission::ANY.0,
        ..Default::default()
    };
    let response = client.send_with_retries(&request, |response| response.error_code)?;
    check_error(response.error_code, &response.error_message)?;

    let columns = ["Resource", "Pattern", "Principal", "Host", "Permission", "Operation"];
    let mut rows = vec![columns.map(str::to_owned).to_vec()];
    for resource in response.resources {
        let is_prefix = resource.pattern_type == PatternType::PREFIXED.0;
        for acl in resource.acls {
            let is_allowed = acl.permission_type == AclPermission::ALLOW.0;
            rows.push(vec![
                format!(
                    "{}:{}",
                    resource_type_name(resource.resource_type),
                    resource.resource_name
                ),
                if is_prefix { "PREFIXED" } else { "LITERAL" }.to_owned(),
                acl.principal,
                acl.host,
                if is_allowed { "ALLOW" } else { "DENY" }.to_owned(),
                acl_operation_name(AclOperation(acl.operation)).to_owned(),
            ]);
        }
    }

    rows[1..].sort();
    output::print_text(format_table(&rows));
    Ok(())
}

fn print_principal(file: &Path) -> anyhow::Result<()> {
    let content = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let first = certificates_from_pem(&content).unwrap_or_default().into_iter().next();

    let subject =
        certificate_subject(&first.unwrap_or_else(|| content.into())).with_context(|| {
            format!(
                "{} is no certificate with a subject; export one from a key store with \
             `keytool -exportcert -keystore STORE -alias ALIAS -file FILE`",
                file.display()
            )
        })?;
    output::print_line(format_args!("{}", Principal::user(subject)));
    Ok(())
}

impl Entry {
    fn add(&self) -> anyhow::Result<()> {
        // Kafka stores any name, but compares it letter by letter. A denial that matches nothing
        // would leave the access open.
        let principal = self.principal.parse()?;
        if !self.verbatim {
            check_spelling(&principal).map_err(|problem| {
                anyhow!(
                    "{problem}; if mapping rules or SASL produce this very name, add --verbatim"
                )
            })?;
        }
        self.check_resource_name()?;
        let host = canonical_host(&self.host).with_context(|| {
            format!("--host {}: ACLs match IP addresses and ranges, but no host names, brackets or ports", self.host)
        })?;

        let creations = vec![AclCreation { host, ..self.to_wire() }];
        let request = CreateAclsRequest { creations, ..Default::default() };
        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.results.iter().map(|result| result.error_code))
        })?;

        let result = response.results.first().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        output::print_line("ACL added");
        Ok(())
    }

    fn check_resource_name(&self) -> anyhow::Result<()> {
        // The resources of quorate's own permissions are topics with colons, and a prefix may be a
        // single dot.
        let (resource_type, pattern_type, name) = self.resource();
        let is_wildcard = pattern_type == PatternType::LITERAL && name == "*";
        let can_match = match resource_type {
            ResourceType::TOPIC => check_topic_name(&name.replace([':', '.'], "_")).is_ok(),
            _ => !name.contains('*') && !has_stray_characters(name),
        };
        if !can_match && !is_wildcard {
            let (noun, all) = match resource_type {
                ResourceType::TOPIC => ("topic", "topics"),
                ResourceType::GROUP => ("group", "groups"),
                _ => ("transactional-id", "ids"),
            };
            bail!(
                "no {noun} matches {name:?}; give one name without quotes or spaces, --{noun} '*' for all {all}, or --{noun}-prefix without a *"
            );
        }
        Ok(())
    }

    fn remove(&self) -> anyhow::Result<()> {
        let acl = self.to_wire();
        let filter = DeleteAclsFilter {
            resource_type_filter: acl.resource_type,
            resource_name_filter: Some(acl.resource_name),
            pattern_type_filter: acl.resource_pattern_type,
            principal_filter: Some(acl.principal),
            host_filter: Some(acl.host.clone()),
            operation: acl.operation,
            permission_type: acl.permission_type,
            ..Default::default()
        };

        // `add` stores the canonical form, but another tool may have stored the host as it is
        // given.
        let canonical = canonical_host(&acl.host).filter(|host| *host != acl.host);
        let other =
            canonical.map(|host| DeleteAclsFilter { host_filter: Some(host), ..filter.clone() });
        let filters = [filter].into_iter().chain(other).collect();
        let request = DeleteAclsRequest { filters, ..Default::default() };
        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.filter_results.iter().map(|result| result.error_code))
        })?;

        let mut has_removed = false;
        for result in &response.filter_results {
            check_error(result.error_code, &result.error_message)?;
            for removed in &result.matching_acls {
                check_error(removed.error_code, &removed.error_message)?;
                has_removed = true;
            }
        }

        // A typing error must not look like a revocation.
        if !has_removed {
            bail!("there is no such ACL; `quorate acls list` shows all");
        }
        output::print_line("ACL removed");
        Ok(())
    }

    fn resource(&self) -> (ResourceType, PatternType, &str) {
        let options = [
            (ResourceType::TOPIC, PatternType::LITERAL, &self.topic),
            (ResourceType::TOPIC, PatternType::PREFIXED, &self.topic_prefix),
            (ResourceType::GROUP, PatternType::LITERAL, &self.group),
            (ResourceType::GROUP, PatternType::PREFIXED, &self.group_prefix),
            (ResourceType::TRANSACTIONAL_ID, PatternType::LITERAL, &self.transactional_id),
            (ResourceType::TRANSACTIONAL_ID, PatternType::PREFIXED, &self.transactional_id_prefix),
        ];
        let given = options
            .into_iter()
            .find_map(|(kind, pattern, name)| Some((kind, pattern, name.as_deref()?)));
        given.unwrap_or((ResourceType::CLUSTER, PatternType::LITERAL, CLUSTER_NAME))
    }

    fn to_wire(&self) -> AclCreation {
        let (resource_type, pattern_type, name) = self.resource();
        let permission = if self.deny { AclPermission::DENY } else { AclPermission::ALLOW };

        AclCreation {
            resource_type: resource_type.0,
            resource_name: name.to_owned(),
            resource_pattern_type: pattern_type.0,
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation.0,
            permission_type: permission.0,
            ..Default::default()
        }
    }
}

fn check_spelling(principal: &Principal) -> anyhow::Result<()> {
    check_principal(principal)?;

    // The subject of a certificate may contain stars and commas.
    let is_user = principal.kind == "User";
    let name = &principal.name;
    if name.contains('=') {
        if is_user {
            check_subject(name)?;
        }
    } else if is_user && name.contains('*') && name != "*" {
        bail!("principals are not patterns; name one user, or write User:* for all");
    } else if name.contains([',', ';', '"']) {
        bail!("name one principal without quotes, and repeat the command for each other");
    }
    Ok(())
}

/// The only spelling of an address that brokers up to Kafka 4.4.0 match, such as `0:0:0:0:0:0:0:1`
/// for `::1`. `None` if no client can match the text.
fn canonical_host(text: &str) -> Option<String> {
    if text == "*" || CidrRange::parse(text).is_some() {
        return Some(text.to_owned());
    }

    // An IPv6 address can name its interface, as in `fe80::1%eth0`.
    let (address, scope) = text.split_at(text.find('%').unwrap_or(text.len()));
    match address.parse().ok()? {
        IpAddr::V4(address) => scope.is_empty().then(|| address.to_string()),
        IpAddr::V6(address) => Some(format_host(&address.octets())? + scope),
    }
}

/// Accepts both of Kafka's spellings: ClusterAction and CLUSTER_ACTION.
fn parse_operation(text: &str) -> Result<AclOperation, String> {
    let normalize = |name: &str| name.replace('_', "").to_uppercase();
    let all =
        (AclOperation::ALL.0..).map(AclOperation).take_while(|operation| operation.is_known());

    let found = all.clone().find(|known| normalize(acl_operation_name(*known)) == normalize(text));
    found.ok_or_else(|| {
        format!("expected one of {}", all.map(acl_operation_name).collect::<Vec<_>>().join(", "))
    })
}

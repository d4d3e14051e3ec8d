//! Replaces `${NAME:KEY}` and `${NAME:PATH:KEY}` by values of config providers
//! (`config.providers`). Kafka's three providers are built in, with the parameters that limit what
//! they may read (`allowed.paths`, `allowlist.pattern`). Other parameters have no effect, as in
//! Kafka.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::path::{Component, Path, PathBuf};

use quorate_storage::properties;
use regex::Regex;

use super::{Settings, SettingsError};

const PROVIDERS: &str = "config.providers";

/// Why a config provider cannot look up a reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProviderError {
    /// A reference to an environment variable has a path.
    #[error("{path}:{key}: an environment variable has no path; write ${{NAME:VARIABLE}}")]
    VariableWithPath {
        /// The path in the reference.
        path: String,
        /// The variable.
        key: String,
    },
    /// A file cannot be read or parsed.
    #[error("{file} cannot be read: {reason}")]
    UnreadableFile {
        /// The file.
        file: PathBuf,
        /// The error of the system, or the invalid line.
        reason: String,
    },
}

/// The config providers of a configuration.
pub struct ConfigProviders(BTreeMap<String, ConfigProvider>);

/// A config provider and what it may read.
enum ConfigProvider {
    /// Environment variables whose names match the pattern.
    Environment(Option<Regex>),
    /// Keys of the properties file at the path.
    File(AllowedPaths),
    /// Files in the directory at the path.
    Directory(AllowedPaths),
}

/// A value whose references have been replaced.
pub struct ResolvedValue {
    /// The value, with unresolved references left as they are.
    pub text: String,
    /// The unresolved references.
    pub unresolved_references: Vec<String>,
}

impl ConfigProviders {
    /// Reads the config providers. A name without a class is ignored, as in Kafka.
    ///
    /// # Errors
    /// An unknown class or an invalid parameter, with file and line.
    pub fn new(settings: &Settings) -> Result<ConfigProviders, SettingsError> {
        let mut providers = BTreeMap::new();
        for name in settings.raw_value(PROVIDERS).unwrap_or_default().split(',') {
            let class_key = format!("{PROVIDERS}.{name}.class");
            let Some(class) = settings.raw_value(&class_key) else {
                continue;
            };

            let parameter = |parameter| {
                let key = format!("{PROVIDERS}.{name}.param.{parameter}");
                (settings.raw_value(&key), key)
            };
            let (paths, paths_key) = parameter("allowed.paths");
            let allowed_paths = || {
                let paths = paths.filter(|paths| !paths.is_empty());
                AllowedPaths::parse(paths)
                    .map_err(|problem| settings.setting_error(&paths_key, problem))
            };

            let provider = match class.strip_prefix("org.apache.kafka.common.config.provider.") {
                Some("FileConfigProvider") => ConfigProvider::File(allowed_paths()?),
                Some("DirectoryConfigProvider") => ConfigProvider::Directory(allowed_paths()?),
                Some("EnvVarConfigProvider") => {
                    let (pattern, key) = parameter("allowlist.pattern");
                    let pattern = pattern.map(compile_name_pattern).transpose();
                    ConfigProvider::Environment(
                        pattern.map_err(|problem| settings.setting_error(&key, problem))?,
                    )
                }
                _ => {
                    return Err(settings.setting_error(
                        &class_key,
                        "JVM classes are not supported, except the built-in EnvVarConfigProvider, \
                         FileConfigProvider and DirectoryConfigProvider of \
                         org.apache.kafka.common.config.provider",
                    ));
                }
            };
            providers.insert(name.to_owned(), provider);
        }
        Ok(ConfigProviders(providers))
    }

    /// Whether there are no providers. References are plain text then.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the references in a value.
    ///
    /// # Errors
    /// A file that cannot be read. A missing or forbidden value is not an error.
    pub fn replace_references(&self, value: &str) -> Result<ResolvedValue, ProviderError> {
        let mut resolved = ResolvedValue { text: String::new(), unresolved_references: Vec::new() };
        let mut rest = value;
        while let Some((before, reference, after)) = next_reference(rest) {
            resolved.text.push_str(before);
            match self.look_up_reference(reference)? {
                Some(value) => resolved.text.push_str(&value),
                None => {
                    let whole = format!("${{{reference}}}");
                    resolved.text.push_str(&whole);
                    resolved.unresolved_references.push(whole);
                }
            }
            rest = after;
        }

        resolved.text.push_str(rest);
        Ok(resolved)
    }

    fn look_up_reference(&self, reference: &str) -> Result<Option<String>, ProviderError> {
        let Some((name, rest)) = reference.split_once(':') else {
            return Ok(None);
        };
        let (path, key) = rest.split_once(':').unwrap_or(("", rest));
        match self.0.get(name) {
            Some(provider) => provider.look_up_value(path, key),
            None => Ok(None),
        }
    }
}

impl ConfigProvider {
    fn look_up_value(&self, path: &str, key: &str) -> Result<Option<String>, ProviderError> {
        match self {
            ConfigProvider::Environment(_) if !path.is_empty() => {
                Err(ProviderError::VariableWithPath { path: path.to_owned(), key: key.to_owned() })
            }
            ConfigProvider::Environment(allowed) => {
                let is_allowed = allowed.as_ref().is_none_or(|names| names.is_match(key));
                Ok(std::env::var(key).ok().filter(|_| is_allowed))
            }
            ConfigProvider::File(allowed) => match allowed.allowed_path(path) {
                Some(file) => value_in_file(&file, key),
                None => Ok(None),
            },
            ConfigProvider::Directory(allowed) => match allowed.allowed_path(path) {
                Some(directory) => value_in_directory(&directory, key),
                None => Ok(None),
            },
        }
    }
}

/// The value of a key in a properties file, which is read as UTF-8.
fn value_in_file(file: &Path, key: &str) -> Result<Option<String>, ProviderError> {
    let failed = |reason| ProviderError::UnreadableFile { file: file.to_owned(), reason };
    let text = fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    let properties = properties::parse_properties_text(&text)
        .map_err(|error| failed(format!("line {}: {error}", error.line)))?;

    // The unresolved reference would become the value, such as a password that is easy to guess.
    if properties.first().is_some_and(|first| first.key.strip_prefix('\u{feff}') == Some(key)) {
        return Err(failed(format!("{key} is behind a byte order mark; save the file without it")));
    }

    let mut newest_first = properties.into_iter().rev();
    Ok(newest_first.find(|property| property.key == key).map(|property| property.value))
}

/// The contents of a file in a directory. The key must be a file name, not a path.
fn value_in_directory(directory: &Path, key: &str) -> Result<Option<String>, ProviderError> {
    let file = directory.join(key);
    if file.file_name() != Some(OsStr::new(key)) || !file.is_file() {
        return Ok(None);
    }
    let text = fs::read_to_string(&file);
    text.map(Some)
        .map_err(|error| ProviderError::UnreadableFile { file, reason: error.to_string() })
}

/// Compiles a pattern that must match the whole name.
pub(super) fn compile_name_pattern(pattern: &str) -> Result<Regex, String> {
    // An invalid pattern such as `a)|(b` would be valid inside the group.
    Regex::new(pattern).and_then(|_| Regex::new(&format!(r"\A(?:{pattern})\z"))).map_err(|error| {
        let message = error.to_string();
        let reason = message.lines().last().unwrap_or_default();
        format!("the pattern is invalid or not supported: {}", reason.trim_start_matches("error: "))
    })
}

/// The directories and files that a provider may read; `None` for all.
struct AllowedPaths(Option<Vec<PathBuf>>);

impl AllowedPaths {
    fn parse(text: Option<&str>) -> Result<AllowedPaths, String> {
        let parse = |path: &str| match normalize_path(Path::new(path)) {
            path if !path.is_absolute() => Err(format!("{} is not absolute", path.display())),
            path if !path.exists() => Err(format!("{} does not exist", path.display())),
            path => Ok(path),
        };
        let paths = text.map(|text| text.split(',').map(parse).collect());
        paths.transpose().map(AllowedPaths)
    }

    /// The normalized path of a reference; `None` if it may not be read.
    fn allowed_path(&self, path: &str) -> Option<PathBuf> {
        let path = Some(Path::new(path)).filter(|path| !path.as_os_str().is_empty())?;
        let Some(allowed) = &self.0 else {
            return Some(path.to_owned());
        };
        let path = normalize_path(path);
        allowed.iter().any(|directory| path.starts_with(directory)).then_some(path)
    }
}

/// Removes `.` and `..` from a path, as far as possible. Links are not followed.
fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if normalized.file_name().is_some() => {
                normalized.pop();
            }
            Component::ParentDir if normalized.has_root() => {}
            other => normalized.push(other),
        }
    }
    normalized
}

/// Splits a text at the next `${…}`: the text before it, its contents, and the text after it.
fn next_reference(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (reference, after) = rest.split_once('}')?;
    Some((before, reference, after))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const PROVIDER_SETTINGS: &str = "config.providers=env,file,dir,classless\n\
        config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
        config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n\
        config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n";

    /// The config providers, and a directory with the files `secrets`, `more/secrets` and `other`.
    fn providers(parameters: &str) -> (tempfile::TempDir, Result<ConfigProviders, SettingsError>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        fs::create_dir(path.join("more")).unwrap();
        for file in ["secrets", "more/secrets", "other"] {
            fs::write(path.join(file), "a=1\nb\\:c=é\na=3\n").unwrap();
        }
        let parameters = parameters.replace("DIR", path.to_str().unwrap());
        let text = format!("{PROVIDER_SETTINGS}{parameters}");
        // `Settings::read` would resolve the references.
        let settings =
            Settings::parse_unresolved(Path::new("c.properties"), text.as_bytes(), &[]).unwrap();
        (directory, ConfigProviders::new(&settings))
    }

    fn resolve(
        providers: &ConfigProviders,
        directory: &Path,
        value: &str,
    ) -> Result<ResolvedValue, ProviderError> {
        providers.replace_references(&value.replace("DIR", directory.to_str().unwrap()))
    }

    #[test]
    fn references_are_replaced_and_unresolved_ones_are_kept() {
        let (directory, providers) = providers("");
        let directory = directory.path();
        let providers = providers.unwrap();
        let path = std::env::var("PATH").unwrap();
        for (value, expected) in [
            ("<${env:PATH}>", &*format!("<{path}>")),
            ("${file:DIR/secrets:a}-${file:DIR/secrets:a}", "3-3"),
            ("${file:DIR/secrets:b:c}", "é"),
            ("${dir:DIR:secrets}", "a=1\nb\\:c=é\na=3\n"),
            ("$a {b} ${ ${env", "$a {b} ${ ${env"),
        ] {
            let resolved = resolve(&providers, directory, value).unwrap();
            assert_eq!(
                (&*resolved.text, resolved.unresolved_references.len()),
                (expected, 0),
                "{value}"
            );
        }
        for value in [
            "${env:UNSET_VARIABLE}",
            "${classless:a}",
            "${a}",
            "${file::a}",
            "${file:/dev/null:z}",
            "${dir:/dev:../etc/hostname}",
            "${dir:/dev:..}",
            "${dir:/nowhere:a}",
        ] {
            let resolved = providers.replace_references(value).unwrap();
            assert_eq!(
                (&*resolved.text, &resolved.unresolved_references[..]),
                (value, &[value.to_owned()][..])
            );
        }
    }

    #[test]
    fn an_unreadable_file_is_an_error() {
        let (directory, providers) = providers("");
        let directory = directory.path();
        let providers = providers.unwrap();
        fs::write(directory.join("latin1"), b"a=\xe9").unwrap();
        fs::write(directory.join("escape"), "\na=\\u1").unwrap();
        for (value, problem) in [
            ("${file:DIR/none:a}", "none cannot be read: No such file"),
            ("${file:DIR:a}", "Is a directory"),
            ("${file:DIR/latin1:a}", "UTF-8"),
            ("${file:DIR/escape:a}", "escape cannot be read: line 2: \\u must be"),
            ("${dir:DIR:latin1}", "latin1 cannot be read"),
            ("${env:DIR:PATH}", "an environment variable has no path"),
        ] {
            let error = resolve(&providers, directory, value).err().unwrap().to_string();
            assert!(error.contains(problem), "{problem}\nin\n{error}");
        }
    }

    #[test]
    fn providers_read_only_allowed_paths_and_variables() {
        let (directory, providers) = providers(
            "config.providers.file.param.allowed.paths=DIR/more/../secrets,DIR/more/\n\
             config.providers.dir.param.allowed.paths=DIR/more\n\
             config.providers.env.param.allowlist.pattern=PA|HO.*\n\
             config.providers.env.param.other=ignored\n",
        );
        let directory = directory.path();
        let providers = providers.unwrap();
        symlink("../other", directory.join("more/link")).unwrap();
        for (value, is_allowed) in [
            ("${file:DIR/secrets:a}", true),
            ("${file:DIR/more/./secrets:a}", true),
            ("${file:DIR/more/link:a}", true),
            ("${file:DIR/other:a}", false),
            ("${file:DIR/more/../other:a}", false),
            ("${dir:DIR/more:secrets}", true),
            ("${dir:DIR:secrets}", false),
            ("${env:HOME}", true),
            ("${env:PATH}", false),
        ] {
            let resolved = resolve(&providers, directory, value).unwrap();
            assert_eq!(resolved.unresolved_references.is_empty(), is_allowed, "{value}");
        }
    }

    #[test]
    fn invalid_parameters_and_classes_are_rejected_with_their_line() {
        for (text, problem) in [
            ("file.param.allowed.paths=DIR,more", "=DIR,more: more is not absolute"),
            ("dir.param.allowed.paths=DIR/none", "DIR/none does not exist"),
            ("env.param.allowlist.pattern=(", "the pattern is invalid or not supported: unclosed"),
            ("env.param.allowlist.pattern=(?!A).*", "look-around"),
            ("file.class=a.Vault", "c.properties:5: config.providers.file.class=a.Vault: JVM"),
        ] {
            let (directory, providers) = providers(&format!("config.providers.{text}"));
            let problem = problem.replace("DIR", directory.path().to_str().unwrap());
            let error = providers.err().unwrap().to_string();
            assert!(error.contains(&problem), "{problem}\nin\n{error}");
        }
    }

    #[test]
    fn paths_are_normalized_without_following_links() {
        for (path, expected) in
            [("/a/./b/../c/", "/a/c"), ("/../a", "/a"), ("../a/..", ".."), ("a/..", "")]
        {
            assert_eq!(normalize_path(Path::new(path)), Path::new(expected), "{path}");
        }
    }

    /// The unresolved reference itself would become the secret.
    #[test]
    fn a_secret_behind_a_byte_order_mark_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secrets");
        fs::write(&file, "\u{feff}first=a\nsecond=b\n").unwrap();

        let error = value_in_file(&file, "first").unwrap_err().to_string();
        assert!(error.contains("byte order mark"), "{error}");
        assert_eq!(value_in_file(&file, "second").unwrap().as_deref(), Some("b"));
    }
}

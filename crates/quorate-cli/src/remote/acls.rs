//! `quorate acls`: lists access control entries, and adds or removes those of topics and of the
//! cluster.

use anyhow::{Context, bail};
use clap::{ArgGroup, Args, Subcommand};
use quorate::metadata::authorizer::CLUSTER_NAME;
use quorate::metadata::{AclOperation, AclPermission, PatternType, ResourceType};
use quorate::protocol::messages::create_acls::AclCreation;
use quorate::protocol::messages::delete_acls::DeleteAclsFilter;
use quorate::protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use quorate_controller::__private::acl_operation_name;
use quorate_kafka_node::audit::resource_type_name;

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
    /// Allow or deny an operation on a topic or on the cluster.
    Add(Entry),
    /// Remove the ACL that `add` has created with the same options.
    Remove(Entry),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("resource").required(true))]
struct Entry {
    /// The principal, such as User:alice.
    #[arg(long)]
    principal: String,
    /// The operation, such as Read, Write, Alter, ClusterAction or All.
    #[arg(long, value_parser = parse_operation)]
    operation: AclOperation,
    /// The topic, or * for all topics.
    #[arg(long, group = "resource")]
    topic: Option<String>,
    /// All topics whose names begin with this text.
    #[arg(long, value_name = "TEXT", group = "resource")]
    topic_prefix: Option<String>,
    /// The cluster.
    #[arg(long, group = "resource")]
    cluster: bool,
    /// The client's IP address.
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

impl Entry {
    fn add(&self) -> anyhow::Result<()> {
        let request = CreateAclsRequest { creations: vec![self.to_wire()], ..Default::default() };
        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.results.iter().map(|result| result.error_code))
        })?;

        let result = response.results.first().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;
        output::print_line("ACL added");
        Ok(())
    }

    fn remove(&self) -> anyhow::Result<()> {
        let acl = self.to_wire();
        let filter = DeleteAclsFilter {
            resource_type_filter: acl.resource_type,
            resource_name_filter: Some(acl.resource_name),
            pattern_type_filter: acl.resource_pattern_type,
            principal_filter: Some(acl.principal),
            host_filter: Some(acl.host),
            operation: acl.operation,
            permission_type: acl.permission_type,
            ..Default::default()
        };
        let request = DeleteAclsRequest { filters: vec![filter], ..Default::default() };
        let response = self.client.send_with_retries(&request, |response| {
            first_retriable_error(response.filter_results.iter().map(|result| result.error_code))
        })?;

        let result = response.filter_results.first().context(NO_RESULT)?;
        check_error(result.error_code, &result.error_message)?;

        // A typing error must not look like a revocation.
        let Some(removed) = result.matching_acls.first() else {
            bail!("there is no such ACL; `quorate acls list` shows all");
        };
        check_error(removed.error_code, &removed.error_message)?;
        output::print_line("ACL removed");
        Ok(())
    }

    fn to_wire(&self) -> AclCreation {
        let (resource_type, pattern_type, name) = match (&self.topic, &self.topic_prefix) {
            (Some(name), _) => (ResourceType::TOPIC, PatternType::LITERAL, name.as_str()),
            (_, Some(prefix)) => (ResourceType::TOPIC, PatternType::PREFIXED, prefix.as_str()),
            _ => (ResourceType::CLUSTER, PatternType::LITERAL, CLUSTER_NAME),
        };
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

/// Accepts both of Kafka's spellings: ClusterAction and CLUSTER_ACTION.
fn parse_operation(text: &str) -> Result<AclOperation, String> {
    let normalize = |name: &str| name.replace('_', "").to_uppercase();
    let all =
        (AclOperation::ALL.0..).map(AclOperation).take_while(|operation| operation.is_known());

    let found = all.clone().find(|known| normalize(acl_operation_name(*known)) == normalize(text));
    found.ok_or_else(|| {
        format!("expected one of {}", Vec::from_iter(all.map(acl_operation_name)).join(", "))
    })
}

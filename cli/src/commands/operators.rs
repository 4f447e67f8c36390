//! `tombolo operator`: creates, lists and revokes the identities of operators.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{OperatorName, new_key_and_csr};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::Channel;

use crate::args::{GlobalOptions, Operator};
use crate::operator::known_brokers::remember;
use crate::operator::{BrokerConnector, certificate_and_roots, status_error};
use crate::output::{print, print_line, table};

#[derive(Debug, Serialize)]
struct OperatorItem {
    name: String,
    read_only: bool,
    revoked: bool,
}

pub(crate) async fn run(target: &GlobalOptions, command: Operator) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    match command {
        Operator::Create { name, read_only, out } => {
            let name = if read_only && !name.is_read_only() {
                format!("{name}{}", OperatorName::READ_ONLY_SUFFIX)
            } else {
                name.to_string()
            };
            create(&mut client, &name, &out).await?;
            print_line(&format!(
                "created the operator {name}; use it with --identity {}",
                out.display()
            ))
        }
        Operator::List => print(target.output, "operators", &list(&mut client).await?, |items| {
            as_table(items)
        }),
        Operator::Revoke { name, unlisted } => {
            let name = name.to_string();
            let is_listed = list(&mut client).await?.iter().any(|item| item.name == name);
            ensure!(
                is_listed || unlisted,
                "there is no operator {name}; see `tombolo operator list`, or pass --unlisted"
            );
            let request = v1::RevokeOperatorRequest { name: name.clone() };
            client
                .revoke_operator(request)
                .await
                .map_err(|status| status_error(&status))?;
            print_line(&format!("revoked the operator {name}"))
        }
    }
}

async fn create(client: &mut OperatorClient<Channel>, name: &str, out: &Path) -> Result<()> {
    // A name can be used only once, so the folder must be usable before the brokers are asked.
    std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let mut entries = std::fs::read_dir(out).with_context(|| format!("cannot read {}", out.display()))?;
    ensure!(
        entries.next().is_none(),
        "{} is not empty; name a new folder with --out",
        out.display()
    );
    let (key, csr) = new_key_and_csr()?;
    let request = v1::CreateOperatorRequest {
        name: name.to_owned(),
        csr: csr.to_vec().into(),
    };
    let reply = client
        .create_operator(request)
        .await
        .map_err(|status| status_error(&status))?;
    let (leaf, roots) = certificate_and_roots(reply.into_inner())?;
    let folder = IdentityDir::new(out);
    folder.save_roots(&roots)?;
    folder.save(&[leaf], &key)?;

    let group = client.group_status(v1::GroupStatusRequest {}).await;
    remember(out, group.map_err(|status| status_error(&status))?.get_ref());
    Ok(())
}

async fn list(client: &mut OperatorClient<Channel>) -> Result<Vec<OperatorItem>> {
    let reply = client.list_operators(v1::ListOperatorsRequest {}).await;
    let operators = reply
        .map_err(|status| status_error(&status))?
        .into_inner()
        .operators;
    let item = |v1::OperatorInfo {
                    name,
                    read_only,
                    revoked,
                }| OperatorItem {
        name,
        read_only,
        revoked,
    };
    Ok(operators.into_iter().map(item).collect())
}

fn as_table(items: &[OperatorItem]) -> String {
    let rows = items.iter().map(|item| {
        let access = match item {
            OperatorItem { revoked: true, .. } => "revoked",
            OperatorItem { read_only: true, .. } => "read-only",
            OperatorItem { .. } => "full",
        };
        [item.name.clone(), access.to_owned()]
    });
    table(["NAME", "ACCESS"], rows)
}

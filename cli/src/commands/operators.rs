//! `tombolo operator`: creates, lists and revokes the identities of operators.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tombolo_clusterset::shortened_list;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{OperatorName, new_key_and_csr};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::transport::Channel;

use crate::args::{GlobalOptions, Operator};
use crate::operator::known_brokers::remember;
use crate::operator::view::now_unix_ms;
use crate::operator::{BrokerConnector, certificate_and_roots, status_error};
use crate::output::{print, print_line, table, warn};

/// Most tokens that a warning names.
const TOKENS_NAMED_MAX: usize = 10;

#[derive(Debug, Serialize)]
struct OperatorItem {
    name: String,
    read_only: bool,
    drills: bool,
    revoked: bool,
}

pub(crate) async fn run(target: &GlobalOptions, command: Operator) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    match command {
        Operator::Create {
            name,
            read_only,
            drills,
            out,
        } => {
            ensure!(
                drills || !name.is_for_drills(),
                "an operator whose name ends with {} can run drills; pass --drills, or choose another name",
                OperatorName::DRILLS_SUFFIX
            );
            let name = if drills && !name.is_for_drills() {
                format!("{name}{}", OperatorName::DRILLS_SUFFIX)
            } else if read_only && !name.is_read_only() {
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
            print_line(&format!("revoked the operator {name}"))?;
            warn_of_tokens_without_creator(&mut client).await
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

/// A revocation cannot delete these tokens, although the revoked operator may have created them.
async fn warn_of_tokens_without_creator(client: &mut OperatorClient<Channel>) -> Result<()> {
    let reply = client.list_tokens(v1::ListTokensRequest {}).await;
    let tokens = reply.map_err(|status| status_error(&status))?.into_inner().tokens;

    let open = tokens
        .iter()
        .filter(|token| !token.used && token.expires_unix_ms > now_unix_ms());
    let unknown = open.filter(|token| token.creator.is_empty());
    let named = Vec::from_iter(unknown.map(|token| format!("{} for {}", token.token_id, token.cluster)));

    if !named.is_empty() {
        warn(&format!(
            "these unused join tokens name no creator, and stay valid: {}; `tombolo token revoke` ends one",
            shortened_list(&named, TOKENS_NAMED_MAX)
        ));
    }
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
                    drills,
                    revoked,
                }| OperatorItem {
        name,
        read_only,
        drills,
        revoked,
    };
    Ok(operators.into_iter().map(item).collect())
}

fn as_table(items: &[OperatorItem]) -> String {
    let rows = items.iter().map(|item| {
        let access = match item {
            OperatorItem { revoked: true, .. } => "revoked",
            OperatorItem { drills: true, .. } => "drills",
            OperatorItem { read_only: true, .. } => "read-only",
            OperatorItem { .. } => "full",
        };
        [item.name.clone(), access.to_owned()]
    });
    table(["NAME", "ACCESS"], rows)
}

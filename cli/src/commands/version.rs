//! `tombolo version`.

use anyhow::Result;
use serde_json::json;
use tombolo_install::VERSION;

use crate::args::Target;
use crate::output::print;

pub(crate) fn run(target: &Target) -> Result<()> {
    print(target.output, "version", &json!({ "release": VERSION }), |_| {
        format!("tombolo {VERSION}")
    })
}

//! `tombolo version`.

use anyhow::Result;
use serde_json::json;
use tombolo_install::VERSION;

use crate::args::GlobalOptions;
use crate::output::print;

pub(crate) fn run(target: &GlobalOptions) -> Result<()> {
    print(target.output, "version", &json!({ "release": VERSION }), |_| {
        format!("tombolo {VERSION}")
    })
}

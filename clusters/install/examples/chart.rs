//! Writes the generated templates of the charts.

use std::fs;
use std::path::Path;

use tombolo_install::objects::generated_templates;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (name, text) in generated_templates()? {
        fs::write(folder.join(name), text)?;
    }
    Ok(())
}

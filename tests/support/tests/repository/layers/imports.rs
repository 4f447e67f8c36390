//! Finds out which modules of a crate import each other. Tests and comments do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use syn::visit::{self, Visit};
use syn::{Attribute, ItemMod, ItemUse, UseTree};

/// The path of a module or an item from the root of its crate.
pub(crate) type Name = Vec<String>;

/// Pairs of an importing and an imported module.
pub(crate) type Imports = BTreeSet<(Name, Name)>;

/// The imports of the crate in `source`. Each counts between the two siblings that contain both modules.
pub(crate) fn between_siblings(source: &Path) -> Imports {
    let mut reader = Reader {
        source,
        current: Name::new(),
        modules: BTreeSet::new(),
        paths: BTreeSet::new(),
        names_of_root: BTreeMap::new(),
    };
    reader.read_first(&["lib.rs", "main.rs"]);

    let mut imports = Imports::new();
    for (from, to) in &reader.paths {
        let origin = to.first().and_then(|name| reader.names_of_root.get(name));
        let to = origin
            .filter(|_| !reader.modules.contains(&to[..1]))
            .unwrap_or(to);

        let depth = from.iter().zip(to).take_while(|(a, b)| a == b).count() + 1;
        if let Some((from, to)) = from.get(..depth).zip(to.get(..depth))
            && reader.modules.contains(to)
        {
            imports.insert((from.to_vec(), to.to_vec()));
        }
    }
    imports
}

/// The imports in cycles and between them.
pub(crate) fn in_cycles(mut imports: Imports) -> Imports {
    loop {
        let before = imports.len();
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        imports.retain(|(from, to)| imported.contains(from) && importers.contains(to));

        if imports.len() == before {
            return imports;
        }
    }
}

struct Reader<'a> {
    source: &'a Path,
    /// The module that is being read.
    current: Name,
    modules: BTreeSet<Name>,
    /// Each module with the items that it names.
    paths: BTreeSet<(Name, Name)>,
    /// The origin of each name that the root imports. Modules can use these as `crate::Name`.
    names_of_root: BTreeMap<String, Name>,
}

impl Reader<'_> {
    fn read_first(&mut self, files: &[&str]) {
        let mut paths = files.iter().map(|file| self.source.join(file));
        let path = paths.find(|path| path.is_file());
        let path = path.unwrap_or_else(|| panic!("{} has none of {files:?}", self.source.display()));

        let text = fs::read_to_string(path).expect("the file is readable");
        self.visit_file(&syn::parse_file(&text).expect("the file is valid Rust"));
    }

    fn resolve(&self, path: &[String]) -> Name {
        let mut resolved = self.current.clone();
        for part in path {
            match part.as_str() {
                "crate" => resolved.clear(),
                "super" => drop(resolved.pop()),
                "self" => {}
                _ => resolved.push(part.clone()),
            }
        }
        resolved
    }

    fn add_path(&mut self, path: &[String]) {
        self.paths.insert((self.current.clone(), self.resolve(path)));
    }

    fn add_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |last: &syn::Ident| [prefix, &[last.to_string()]].concat();
        let (path, alias) = match tree {
            UseTree::Path(path) => return self.add_tree(&with(&path.ident), &path.tree),
            UseTree::Group(group) => return group.items.iter().for_each(|item| self.add_tree(prefix, item)),
            UseTree::Glob(_) => return self.add_path(prefix),
            UseTree::Name(name) => (with(&name.ident), &name.ident),
            UseTree::Rename(name) => (with(&name.ident), &name.rename),
        };

        self.add_path(&path);
        if self.current.is_empty() {
            self.names_of_root.insert(alias.to_string(), self.resolve(&path));
        }
    }
}

impl Visit<'_> for Reader<'_> {
    fn visit_item_mod(&mut self, module: &ItemMod) {
        if is_for_tests(&module.attrs) {
            return;
        }
        self.current.push(module.ident.to_string());
        self.modules.insert(self.current.clone());

        if module.content.is_some() {
            visit::visit_item_mod(self, module);
        } else {
            let path = self.current.join("/");
            self.read_first(&[&format!("{path}.rs"), &format!("{path}/mod.rs")]);
        }
        self.current.pop();
    }

    fn visit_item_use(&mut self, import: &ItemUse) {
        if !is_for_tests(&import.attrs) {
            self.add_tree(&[], &import.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let parts: Name = path.segments.iter().map(|part| part.ident.to_string()).collect();
        self.add_path(&parts);
        visit::visit_path(self, path);
    }

    /// The arguments of a macro are only tokens.
    fn visit_macro(&mut self, call: &syn::Macro) {
        let text = call.tokens.to_string().replace(" :: ", "::");
        for word in text.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)) {
            self.add_path(&word.split("::").map(str::to_owned).collect::<Name>());
        }
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|one| one.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

#[test]
fn each_way_to_close_a_cycle_is_found() {
    let cases = [
        ("use crate::{a::{self, A}};", true),
        ("use crate::Alias;", true),
        ("fn f() -> Vec<super::a::A> {}", true),
        ("mod inner { use super::super::a::*; }", true),
        ("fn f() { println!(\"{}\", crate::a::A); }", true),
        ("#[cfg(test)] mod tests; use crate::a::A;", true),
        ("#[cfg(test)] mod tests { use crate::a::A; }", false),
        ("/// See [`crate::a`].\nstruct B;", false),
    ];
    let folder = tempfile::tempdir().unwrap();
    let root = "mod a { use crate::b::B; } mod b; pub use a::A as Alias;";
    fs::write(folder.path().join("lib.rs"), root).unwrap();

    for (code, is_cycle) in cases {
        fs::write(folder.path().join("b.rs"), code).unwrap();
        let cycles = in_cycles(between_siblings(folder.path()));
        assert_eq!(!cycles.is_empty(), is_cycle, "{code}");
    }
}

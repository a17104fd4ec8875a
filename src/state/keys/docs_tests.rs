//! Generates the list of tables on the format page.

use crate::state::keys::declare::{Description, Properties};
use crate::state::keys::tables::{DESCRIPTIONS, PROPERTIES};
use crate::util::generated_files::assert_generated;

const PAGE: &str = "docs/development/architecture/data-format.md";
const HEADER: &str = "| Table | Byte | Rest of the key | Value | Properties | Content |\n|---|---|---|---|---|---|\n";

fn row((table, (byte, properties)): (&Description, &Properties)) -> String {
    let byte = match byte {
        b'`' => "`` ` ``".to_owned(),
        b'|' => "`\\|`".to_owned(),
        b'!'..=b'~' => format!("`{}`", char::from(*byte)),
        _ => format!("`{byte:#04x}`"),
    };
    let parts = table.parts.iter();
    let parts = parts.map(|(name, notation)| notation.replace("{}", &name.to_uppercase()));
    let key = match Vec::from_iter(parts).join(" ") {
        key if key.is_empty() => key,
        key => format!("`{key}`"),
    };
    let codec = String::from_iter(table.codec.split_whitespace());
    let codec = codec.replace("pb::", "").replace(',', ", ");
    let properties = properties.iter().map(|property| format!("{property:?}"));
    let properties = Vec::from_iter(properties).join(", ");
    format!(
        "| `{}` | {byte} | {key} | `{codec}` | {properties} | {} |\n",
        table.name,
        table.doc.trim()
    )
}

#[test]
fn format_page_lists_the_tables() {
    assert_generated(PAGE, "--lib docs_tests", |page| {
        let (before, rest) = page.split_once(HEADER).unwrap();
        let lines = rest.split_inclusive('\n');
        let after = String::from_iter(lines.skip_while(|line| line.starts_with('|')));
        let rows = String::from_iter(DESCRIPTIONS.iter().zip(PROPERTIES).map(row));
        format!("{before}{HEADER}{rows}{after}")
    });
}

//! Draws benchmark results as an SVG bar chart, with one panel for each row.

use crate::report::{Measurement, Row};

const COLUMNS: usize = 2;
const PANEL_WIDTH: usize = 460;
const NAME_WIDTH: usize = 150;
const MAX_BAR_WIDTH: f64 = 210.0;
const LINE_HEIGHT: usize = 20;
const MARGIN: usize = 16;

/// Returns the chart of the rows that are marked for it. Its background is opaque, so that it is
/// readable on both light and dark pages.
pub fn svg(rows: &[Row]) -> String {
    let rows: Vec<&Row> = rows.iter().filter(|row| row.is_charted).collect();
    let (mut panels, mut y) = (String::new(), MARGIN);
    for band in rows.chunks(COLUMNS) {
        for (column, row) in band.iter().enumerate() {
            let (x, content) = (MARGIN + column * PANEL_WIDTH, panel(row));
            panels += &format!("<g transform='translate({x} {y})'>\n{content}</g>\n");
        }
        let baselines = band.iter().map(|row| row.baselines.len()).max();
        y += (baselines.unwrap_or(0) + 3) * LINE_HEIGHT + MARGIN;
    }
    let width = COLUMNS * PANEL_WIDTH + MARGIN;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{y}' \
         viewBox='0 0 {width} {y}' font-family='sans-serif' font-size='12' fill='#1f2328'>\n\
         <title>Roadstead benchmark results</title>\n\
         <rect width='100%' height='100%' rx='8' fill='#f6f8fa'/>\n{panels}</svg>\n"
    )
}

/// Returns two lines of headings, and a bar for Roadstead and for each baseline.
fn panel(row: &Row) -> String {
    let Measurement(measured, unit) = row.measured;
    let label = row.label.replace('&', "&amp;").replace('<', "&lt;");
    let direction = if row.measured.is_higher_better() {
        "Higher"
    } else {
        "Lower"
    };
    let mut panel = format!(
        "<text y='14' font-weight='bold'>{label}</text>\n\
         <text y='30' fill='#59636e'>{direction} is better</text>\n"
    );
    let mut bars = vec![("Roadstead", measured)];
    bars.extend_from_slice(&row.baselines);
    let longest = bars.iter().map(|bar| bar.1).fold(0.0, f64::max);
    for (i, (name, value)) in bars.into_iter().enumerate() {
        let (top, width) = ((i + 2) * LINE_HEIGHT, value / longest * MAX_BAR_WIDTH);
        let (text_x, text_y) = (NAME_WIDTH as f64 + width + 6.0, top + 11);
        let color = if i == 0 { "#0969da" } else { "#8c959f" };
        let value = Measurement(value, unit);
        panel += &format!(
            "<text y='{text_y}'>{name}</text>\
             <rect x='{NAME_WIDTH}' y='{top}' width='{width:.1}' height='14' fill='{color}'/>\
             <text x='{text_x:.1}' y='{text_y}'>{value}</text>\n"
        );
    }
    panel
}

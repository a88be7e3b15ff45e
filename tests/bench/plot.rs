//! Draws the hand-over times over the number of waiters, as an SVG image with a logarithmic scale on both axes.

use std::fmt::Write as _;

const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 400.0;

/// The space around the curves: at the left, the right, the top and the bottom.
const MARGINS: [f64; 4] = [60.0, 130.0, 20.0, 50.0];

const LINE_HEIGHT: f64 = 14.0;

/// Colours that differ in brightness, too.
const COLOURS: [&str; 9] =
    ["#222222", "#888888", "#0060c0", "#d04000", "#40a0ff", "#a08000", "#208040", "#a050a0", "#e070a0"];

/// Returns the image. Each curve has a name and its points: the number of waiters, and the time in milliseconds.
pub(crate) fn draw(curves: &[(&str, Vec<(usize, f64)>)]) -> String {
    let points = || curves.iter().flat_map(|(_, points)| points);
    let slowest = points().map(|(_, time)| *time).fold(1.0, f64::max);
    let fastest = points().map(|(_, time)| *time).fold(slowest, f64::min);
    let first = grid().take_while(|time| *time < fastest).last().unwrap_or(fastest);
    let last = grid().find(|time| *time >= slowest).unwrap_or(slowest);
    let (lowest, highest) = (first.log10(), last.log10());
    let [left, right, top, bottom] = MARGINS;
    let x = |waiting: usize| left + count(waiting).log10() / 3.0 * (WIDTH - left - right);
    let y = |time: f64| HEIGHT - bottom - (time.log10() - lowest) / (highest - lowest) * (HEIGHT - top - bottom);
    let mut image = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    let mut line = |text: std::fmt::Arguments| writeln!(image, "{text}").expect("a string takes all text");
    for waiting in [1, 10, 50, 200, 500, 1000] {
        let (x, y) = (x(waiting), HEIGHT - bottom + 18.0);
        line(format_args!("<text x=\"{x:.0}\" y=\"{y:.0}\" text-anchor=\"middle\">{waiting}</text>"));
    }
    for time in grid().filter(|time| (first..=last).contains(time)) {
        let (y, end) = (y(time), WIDTH - right);
        line(format_args!("<path d=\"M{left} {y:.0}H{end}\" stroke=\"#dddddd\"/>"));
        line(format_args!("<text x=\"{}\" y=\"{:.0}\" text-anchor=\"end\">{time} ms</text>", left - 6.0, y + 4.0));
    }
    let (middle, end) = ((left + WIDTH - right) / 2.0, HEIGHT - 12.0);
    line(format_args!("<text x=\"{middle}\" y=\"{end}\" text-anchor=\"middle\">number of waiters</text>"));
    let mut names = Vec::new();
    for ((name, points), colour) in curves.iter().zip(COLOURS.iter().cycle()) {
        let path: Vec<String> =
            points.iter().map(|(waiting, time)| format!("{:.1} {:.1}", x(*waiting), y(*time))).collect();
        let Some((_, time)) = points.last() else { continue };
        line(format_args!("<path d=\"M{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>", path.join("L")));
        names.push((y(*time) + 4.0, name, colour));
    }
    // Each name stands as high as the end of its curve, but not on top of another name.
    names.sort_by(|one, other| one.0.total_cmp(&other.0));
    let mut free = 0.0;
    for (y, name, colour) in names {
        let (x, y) = (WIDTH - right + 6.0, y.max(free));
        line(format_args!("<text x=\"{x:.0}\" y=\"{y:.0}\" fill=\"{colour}\">{name}</text>"));
        free = y + LINE_HEIGHT;
    }
    image + "</svg>\n"
}

/// Returns the times in milliseconds that may get a line: 0.1, 0.2, 0.5, 1 and so on.
fn grid() -> impl Iterator<Item = f64> {
    (0..6).flat_map(|power| [1, 2, 5].map(|digit| f64::from(digit * 10_u32.pow(power)) / 10.0))
}

fn count(waiting: usize) -> f64 {
    f64::from(u32::try_from(waiting).unwrap_or(u32::MAX))
}

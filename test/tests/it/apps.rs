//! Software that we did not write, as people run it.

mod images;
mod shop;

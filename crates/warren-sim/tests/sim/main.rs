//! Rollouts in a simulated cluster: random histories that are checked at every step, and golden
//! scenarios of operator sessions.

#![expect(clippy::disallowed_methods, reason = "tests read their files and their settings")]
#![expect(clippy::print_stderr, reason = "tests say how much they did")]
#![expect(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod analysis;
mod audit;
mod autoscaling;
mod away;
mod data;
mod disturbances;
mod events;
mod gates;
mod hazards;
mod histories;
mod history;
mod losses;
mod managers;
mod older_images;
mod probation;
mod problems;
mod profiles;
mod releases;
mod runs;
mod scenarios;
mod shared_data;
mod smoke;
mod verdicts;
mod visitors;
mod volumes;

//! Installs the library in a temporary prefix, and uses it as a C or C++ programmer does.

mod packaging;
mod prefix;
mod programs;

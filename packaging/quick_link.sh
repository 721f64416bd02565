#!/bin/sh
# The RUSTC_WRAPPER of the instrumented programs. It compiles and links each program's own crate without optimisation, which saves the
# link-time optimisation. The libraries get their counters before that step, so their counts fit the optimised programs.
exec "$@" ${CARGO_BIN_NAME:+-Copt-level=0 -Cdebug-assertions=off}

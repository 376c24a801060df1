# The faults that the model finds in Weft. Each scenario must keep failing until its fault is fixed; then
# move it to regressions.yaml. `src/known.rs` describes the fields.

[]

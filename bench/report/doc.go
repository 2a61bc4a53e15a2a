// Package report stores the results of benchmarks and presents them: as a table for
// a terminal, as JSON, as input for benchstat, as plots, as an HTML page and as a
// section of a README.
//
// A [Report] holds the values that one run measured in each round. Medians, ratios
// and warnings about noise are calculated when it is shown, so older reports are
// shown and compared by today's rules.
//
// # Rounds and pairs
//
// A run measures all subjects in turn in each round. Measurements of the same round
// share the state of the machine. So the ratio of two subjects is calculated for
// each round, and the median of these ratios is shown: a machine that is half as
// fast in one round does not change it.
//
// # The JSON
//
// schema.json describes it (JSON Schema, draft 2020-12). [Report] and the types
// below it document the meaning and the unit of each field. Times are in RFC 3339
// format, durations in seconds. [SchemaV1] names the version. Under the same name
// fields may be added, and nothing else may change.
//
// # Sensitivity
//
// Two subjects are compared by a paired t-test. In a simulation with 3 % of noise, about 5 % of runs are false
// positives, and twelve rounds detect a 5 % loss in more than 80 % of runs.
package report

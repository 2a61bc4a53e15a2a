// Package stackfile reads Compose files, and converts them to the networks, secrets, configs and services of a swarm.
// It asks no node and changes nothing: package stack deploys the result.
//
// [Load] opens every file itself, within the limits of limits.go. It parses it (source.go), replaces its aliases and
// variables (decode.go), and follows include and extends. compose-go merges, checks and types the result (merge.go).
// [Project.Stack] converts that. Each key has a verdict (keys.go): it reaches a spec, is refused because it confines
// a service (confine.go), or draws a warning (ignored.go).
//
// # Dialects
//
// Docker's stack commands and Compose give some files different meanings. A [Dialect] chooses one. [Swarm] gives a
// file the specs that docker/cli's loader gives it, so that deploying it again replaces no task;
// TestSameAsDocker compares them. It deviates only where that loader drops or garbles something.
package stackfile

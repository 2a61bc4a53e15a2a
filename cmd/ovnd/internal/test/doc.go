// Package test has the commands that start a temporary swarm: test and demo. They need Linux. Package demo has the
// steps of the demo.
package test

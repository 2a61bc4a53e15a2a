// Package trial has the commands that build networks of their own and leave nothing: test, demo and bench.
// They need Linux.
package trial

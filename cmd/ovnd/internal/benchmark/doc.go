// Package benchmark has the command bench, which needs Linux.
package benchmark

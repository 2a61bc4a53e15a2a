package e2e

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// A subject is one side of a benchmark.
type subject struct {
	name    string
	measure func() float64
}

// inSeconds returns a subject that measures how long a function takes.
func inSeconds(name string, do func()) subject {
	return subject{name, func() float64 { return timed(do).Seconds() }}
}

func timed(do func()) time.Duration {
	start := time.Now()
	do()
	return time.Since(start)
}

// printMedians measures subjects in turn. It prints each one's median, and the median of the rounds' ratios of the first to it.
func printMedians(t *testing.T, unit string, rounds int, subjects ...subject) {
	t.Helper()
	values, ratios := make([][]float64, len(subjects)), make([][]float64, len(subjects))
	for round := range rounds {
		for turn := range subjects {
			i := (round + turn) % len(subjects) // each round begins with another one
			values[i] = append(values[i], subjects[i].measure())
		}
		for i := range subjects {
			ratios[i] = append(ratios[i], values[0][round]/values[i][round])
		}
	}
	for i, s := range subjects {
		t.Logf("%-9s %9.2f %s; %s has %.2f times that", s.name, median(values[i]), unit, subjects[0].name, median(ratios[i]))
	}
}

// freshCopy returns a copy of a program that was written in one piece. How a file was written decides whether the page
// cache has it in huge pages, which changes the time of each start by up to a quarter.
func freshCopy(t *testing.T, program string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ovnd")
	content, err := os.ReadFile(program)
	if err == nil {
		err = os.WriteFile(path, content, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	return path
}

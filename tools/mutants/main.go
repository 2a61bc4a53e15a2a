// Command mutants plants faults, one at a time, and checks that a test finds each. It changes no file: the Go
// command gets the faulty one as an overlay. Run it in the root of the repository:
//
//	mutants [-run REGEXP] [-apply] FILE...
//	mutants -draw COUNT [-seed N] [-then TEST] [-run REGEXP] DIRECTORY...
//
// The files have paragraphs like this one, and comments that begin with #:
//
//	fault: a replayed datagram is delivered
//	file: crypto/session.go
//	test: ./crypto -run Replay
//	- && s.window.add(counter)
//	+
//
// The lines with - are a text that the file has exactly once, and those with + replace it. test has one package, and
// then test flags such as -run. It has to pass without the fault, and fail with it. Programs that the
// test builds get the same overlay, so a test of whole nodes serves too, but takes longer.
//
// With -draw the faults are chosen by chance (draw.go). The share that the tests find measures them.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

var timeout = flag.Duration("timeout", 5*time.Minute, "after which a fault counts as found, because its tests hang")

func main() {
	only := flag.String("run", "", "plant only the faults whose place, description, file or test matches this `regexp`")
	applyOnly := flag.Bool("apply", false, "check only that the faults still apply")
	count := flag.Int("draw", 0, "draw this `number` of faults from the directories")
	seed := flag.Uint64("seed", 1, "of the draw")
	then := flag.String("then", "", "the `package and flags` of the tests for a drawn fault that survives those of its own package")
	flag.Parse()
	find := load
	if *count > 0 {
		find = func(dirs []string) ([]mutant, error) { return draw(dirs, *count, *seed, *then) }
	}
	mutants, err := find(flag.Args())
	if err == nil {
		err = run(os.Stdout, mutants, *only, *applyOnly)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(out io.Writer, all []mutant, only string, applyOnly bool) error {
	mutants, err := matching(all, only)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // it is temporary
	began := time.Now()
	failed := tryAll(out, &runner{dir: dir, applyOnly: applyOnly, mutants: mutants})
	took := time.Since(began).Round(time.Second)
	if failed > 0 {
		return fmt.Errorf("%d of %d faults have failed (%v)", failed, len(mutants), took)
	}
	fmt.Fprintf(out, "all %d faults are ok (%v)\n", len(mutants), took)
	return nil
}

// maxWaiting is the number of faults that are tried at a time. Only one of them compiles. The others mostly wait for
// the timeout by which their test fails.
const maxWaiting = 6

// tryAll prints each result when it is known, and returns the number of failures.
func tryAll(out io.Writer, r *runner) (failed int) {
	var mu sync.Mutex
	var workers sync.WaitGroup
	queue := make(chan mutant)
	for range maxWaiting {
		workers.Go(func() {
			for m := range queue {
				result, err := r.try(m)
				mu.Lock()
				if err != nil {
					failed++
					fmt.Fprintf(out, "FAIL  %s: %s: %v\n", m.place, m.fault, err)
				} else {
					fmt.Fprintf(out, "ok    %s: %s\n", m.fault, result)
				}
				mu.Unlock()
			}
		})
	}
	for _, m := range r.mutants {
		queue <- m
	}
	close(queue)
	workers.Wait()
	return failed
}

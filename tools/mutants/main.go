// Command mutants plants faults, one at a time, and checks that a test finds each. It changes no file: the Go
// command gets the faulty one as an overlay. Run it in the root of the repository:
//
//	mutants [-run REGEXP] [-apply] FILE...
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
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"sync"
	"time"
)

func main() {
	only := flag.String("run", "", "plant only the faults whose description, file or test matches this `regexp`")
	applyOnly := flag.Bool("apply", false, "check only that the faults still apply")
	flag.Parse()
	if err := run(os.Stdout, flag.Args(), *only, *applyOnly); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(out io.Writer, files []string, only string, applyOnly bool) error {
	mutants, err := load(files, only)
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

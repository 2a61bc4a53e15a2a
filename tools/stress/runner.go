package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"
)

// A runner runs the tests of one package after another.
type runner struct {
	dir           string // for test programs and logs
	count, copies int
	pause, every  time.Duration
	timeout       time.Duration
	race          bool
}

var (
	failure = regexp.MustCompile(`(?m)^(--- FAIL: \S+|panic: .*)`)
	success = regexp.MustCompile(`(?m)^--- PASS: `)
)

// stress runs a target's tests r.count times, and prints how often each has failed.
func (r *runner) stress(ctx context.Context, t target) error {
	program := filepath.Join(r.dir, "package.test")
	defer os.Remove(program)
	if _, err := output("go", "test", "-c", "-vet=off", "-ldflags=-s -w", fmt.Sprint("-race=", r.race), "-o", program, "./"+t.dir); err != nil {
		return err
	}
	var (
		mu           sync.Mutex
		logs         = make(map[string][]string) // by failure
		runs, passed int
		copies       sync.WaitGroup
	)
	began, slots := time.Now(), make(chan struct{}, r.copies)
	for range r.count {
		slots <- struct{}{}
		copies.Go(func() {
			defer func() { <-slots }()
			log, err := r.once(ctx, program, t)
			mu.Lock()
			defer mu.Unlock()
			if ctx.Err() != nil {
				return
			}
			runs, passed = runs+1, passed+len(success.FindAll(log, -1))
			if err != nil {
				r.keep(logs, log, err)
			}
		})
	}
	copies.Wait()
	fmt.Printf("%s: %d runs in %v, in which %d tests have passed\n", t.dir, runs, time.Since(began).Round(time.Second), passed)
	for _, name := range slices.Sorted(maps.Keys(logs)) {
		fmt.Printf("    %s in %d runs, such as %s\n", name, len(logs[name]), logs[name][0])
	}
	if len(logs) > 0 {
		return fmt.Errorf("tests of %s have failed", t.dir)
	}
	return nil
}

// keep writes the log of a failed run to a file, and adds its path to logs for each failure in it.
func (r *runner) keep(logs map[string][]string, log []byte, runErr error) {
	var path string
	file, err := os.CreateTemp(r.dir, "*.log")
	if err == nil {
		_, err = file.Write(log)
		path, err = file.Name(), errors.Join(err, file.Close())
	}
	if err != nil {
		path = fmt.Sprintf("one whose log is lost (%v)", err)
	}
	names := failure.FindAllString(string(log), -1)
	if len(names) == 0 {
		names = []string{runErr.Error()}
	}
	for _, name := range names {
		logs[name] = append(logs[name], path)
	}
}

// once runs a test program with pauses, and returns its output.
func (r *runner) once(ctx context.Context, program string, t target) ([]byte, error) {
	var log bytes.Buffer
	cmd := exec.CommandContext(ctx, program, "-test.v", "-test.run="+t.pattern, fmt.Sprint("-test.timeout=", r.timeout))
	cmd.Dir, cmd.Stdout, cmd.Stderr = t.dir, &log, &log
	cmd.Env = append([]string{"OVND_TIER=ci"}, cmd.Environ()...) // the last value counts
	cmd.WaitDelay = time.Second                                  // a child may keep the output open
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	ctx, ended := context.WithCancel(ctx)
	var pausing sync.WaitGroup
	pausing.Go(func() { r.pauseAtRandom(ctx, cmd.Process.Pid) })
	err := cmd.Wait()
	ended()
	pausing.Wait()
	if errors.Is(err, exec.ErrWaitDelay) {
		err = nil
	}
	return log.Bytes(), err
}

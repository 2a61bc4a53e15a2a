package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A test is a top-level test. With an empty name it is its package's program.
type test struct{ pkg, name string }

func (t test) String() string {
	return strings.TrimSpace(strings.TrimPrefix(t.pkg, "github.com/ovnd/ovnd/") + " " + t.name)
}

// An attempt is one run of a test, with its subtests.
type attempt struct {
	test
	result string // "pass", "fail" or "skip"; empty if the test has not ended
	log    strings.Builder
	skips  []string // why the test or its subtests were skipped
	// blamed says of a package's program that one of its tests has failed, which explains its own failure.
	blamed bool
}

// A command is the attempts of one test command, in the order of their starts.
type command []*attempt

func readAll(dir string) (commands []command, err error) {
	files, _ := filepath.Glob(filepath.Join(dir, "*.json")) // the pattern is valid
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		c, err := parse(data)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		commands = append(commands, c)
	}
	return commands, nil
}

// parse reads the events that "go doc cmd/test2json" describes.
func parse(data []byte) (c command, err error) {
	running := make(map[test]*attempt)
	lastLine := make(map[test]string) // by subtest
	for line := range bytes.Lines(data) {
		var e struct{ Action, Package, Test, Output string }
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, err
		}
		name, _, isSubtest := strings.Cut(e.Test, "/")
		t, exact := test{e.Package, name}, test{e.Package, e.Test}
		if e.Action == "start" || e.Action == "run" && !isSubtest {
			running[t] = &attempt{test: t}
			c = append(c, running[t])
		}
		a := running[t]
		if a == nil {
			continue // the compiler's output
		}
		switch e.Action {
		case "output":
			a.log.WriteString(e.Output)
			if _, message, ok := strings.Cut(e.Output, ": "); ok && strings.HasPrefix(e.Output, "    ") && !strings.Contains(e.Output, "--- SKIP") {
				lastLine[exact] = strings.TrimSpace(message) // behind the file and line
			}
		case "pass", "fail", "skip":
			if e.Action == "skip" {
				a.skips = append(a.skips, lastLine[exact])
			}
			if !isSubtest {
				a.result = e.Action
			}
			if program := running[test{pkg: e.Package}]; e.Action == "fail" && name != "" && program != nil {
				program.blamed = true
			}
		}
	}
	return c, nil
}

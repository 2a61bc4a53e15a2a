package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// A mutant is a fault to plant.
type mutant struct {
	place             string // FILE:LINE of its paragraph
	fault, file, test string
	old, new          []string // lines

	// Of a drawn fault:
	offset int    // of old in the file, which may have that text several times
	then   string // like test, for a fault that survives that one; may be empty
}

// pkg returns the directory of the package whose tests have to find the fault.
func (m *mutant) pkg() string { return strings.Fields(m.test)[0] }

// load reads the mutants of files.
func load(files []string) (all []mutant, err error) {
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		mutants, err := parse(file, string(text))
		if err != nil {
			return nil, err
		}
		all = append(all, mutants...)
	}
	return all, nil
}

// matching returns the mutants that match a regular expression.
func matching(all []mutant, only string) ([]mutant, error) {
	wanted, err := regexp.Compile(only)
	if err != nil {
		return nil, fmt.Errorf("-run: %w", err)
	}
	all = slices.DeleteFunc(all, func(m mutant) bool {
		return !slices.ContainsFunc([]string{m.place, m.fault, m.file, m.test}, wanted.MatchString)
	})
	if len(all) == 0 {
		return nil, errors.New("no fault is selected: name their files, or change -run")
	}
	return all, nil
}

func parse(file, text string) (mutants []mutant, err error) {
	for i, line := range strings.Split(text, "\n") {
		place := fmt.Sprintf("%s:%d", file, i+1)
		key, value, _ := strings.Cut(line, " ")
		switch {
		case line == "", strings.HasPrefix(line, "#"):
		case key == "fault:":
			mutants = append(mutants, mutant{place: place, fault: value})
		case len(mutants) == 0 || !mutants[len(mutants)-1].set(key, value):
			return nil, fmt.Errorf("%s: unexpected %q: want fault:, then file:, test:, - and +", place, key)
		}
	}
	for _, m := range mutants {
		if m.file == "" || strings.TrimSpace(m.test) == "" || m.old == nil || m.new == nil {
			return nil, fmt.Errorf("%s: a fault needs file:, test:, - and +", m.place)
		}
	}
	return mutants, nil
}

func (m *mutant) set(key, value string) (known bool) {
	switch key {
	case "file:":
		m.file = value
	case "test:":
		m.test = value
	case "-":
		m.old = append(m.old, value)
	case "+":
		m.new = append(m.new, value)
	default:
		return false
	}
	return true
}

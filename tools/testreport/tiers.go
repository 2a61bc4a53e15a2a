package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// tiers are those of internal/testutil/tier, the lowest first.
var tiers = []string{"quick", "ci", "full", "soak"}

// tierOf returns the index of the tier that the reason for a skip asks for, or 0 for another reason.
func tierOf(reason string) int {
	name, _ := strings.CutPrefix(reason, "needs OVND_TIER=")
	return max(0, slices.Index(tiers, name))
}

// skippedArgs returns the flag and the packages that select all tests of CI of which anything was skipped.
func skippedArgs(commands []command) []string {
	names, packages := make(map[string]bool), make(map[string]bool)
	for _, a := range slices.Concat(commands...) {
		if a.name != "" && slices.ContainsFunc(a.skips, func(reason string) bool { return tierOf(reason) <= 1 }) {
			names[a.name], packages[a.pkg] = true, true
		}
	}
	// go test starts the packages in the order of its arguments, and should not end with the longest.
	list := slices.Sorted(maps.Keys(packages))
	if i := slices.IndexFunc(list, func(pkg string) bool { return strings.HasSuffix(pkg, "/e2e") }); i > 0 {
		list[0], list[i] = list[i], list[0]
	}
	return append([]string{"-run=^(" + strings.Join(slices.Sorted(maps.Keys(names)), "|") + ")$"}, list...)
}

// printTiers prints the number of tests in each tier, and the tests that no command has run although their tier was chosen.
// A test shows its tier only by a skip, so it counts as quick unless a command has chosen a lower tier than its own.
func printTiers(w io.Writer, commands []command) {
	tier, ran, lastSkip := make(map[test]int), make(map[test]bool), make(map[test]string)
	for _, a := range slices.Concat(commands...) {
		if a.name == "" {
			continue
		}
		needs := 0
		if a.result != "skip" {
			ran[a.test] = true
		} else if reason := a.skips[len(a.skips)-1]; tierOf(reason) > 0 {
			needs = tierOf(reason)
		} else {
			lastSkip[a.test] = reason
		}
		tier[a.test] = max(tier[a.test], needs)
	}
	all, run := make([]int, len(tiers)), make([]int, len(tiers))
	byReason := make(map[string][]string)
	for t, i := range tier {
		all[i]++
		if ran[t] {
			run[i]++
		} else if reason, ok := lastSkip[t]; ok {
			byReason[reason] = append(byReason[reason], t.String())
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		slices.Sort(byReason[reason])
		fmt.Fprintf(w, "Skipped everywhere, because %q: %s\n", reason, strings.Join(byReason[reason], ", "))
	}
	fmt.Fprintf(w, "\n%-6s %6s %6s\n", "tier", "tests", "run")
	for i, name := range tiers {
		fmt.Fprintf(w, "%-6s %6d %6d\n", name, all[i], run[i])
	}
}

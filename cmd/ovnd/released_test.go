//go:build linux

package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// released.txt lists every command of the first release with its aliases and flags, one
// per line. All of them must keep working.
func TestReleasedCommands(t *testing.T) {
	present := make(map[string]bool)
	for _, line := range commandLines(newRootCommand(&cli.CLI{})) {
		present[line] = true
		present[withoutShorthand.ReplaceAllString(line, "$1 ")] = true // newer versions may have a shorthand
	}
	for line := range strings.Lines(testdata(t, "released.txt")) {
		if line = strings.TrimSpace(line); !present[line] {
			t.Errorf("gone or changed: %s", line)
		}
	}
}

var withoutShorthand = regexp.MustCompile(`( --\S+) -\w `)

// commandLines lists commands as "ovnd network ls", aliases as "ovnd network list ="
// and flags as "ovnd network ls --quiet -q bool".
func commandLines(root *cobra.Command) (lines []string) {
	cli.EachCommand(root, func(cmd *cobra.Command) {
		path := cmd.CommandPath()
		lines = append(lines, path)
		for _, alias := range cmd.Aliases {
			lines = append(lines, path+" = "+alias)
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			kind := "value"
			if f.NoOptDefVal != "" {
				kind = "switch"
			}
			short := ""
			if f.Shorthand != "" {
				short = " -" + f.Shorthand
			}
			lines = append(lines, fmt.Sprintf("%s --%s%s %s", path, f.Name, short, kind))
		})
	})
	return lines
}

// readme.txt contains the command lines in the first release's README. Each must be
// accepted.
func TestReleasedREADME(t *testing.T) {
	t.Setenv(tokenarg.Env, "")
	n := 0
	for line := range strings.Lines(testdata(t, "readme.txt")) {
		args := strings.Fields(line)[1:]
		root := newRootCommand(&cli.CLI{})
		cmd, rest, err := root.Traverse(args)
		if err == nil && !cmd.DisableFlagParsing {
			err = cmd.ParseFlags(rest)
		}
		if err == nil {
			err = cmd.ValidateArgs(cmd.Flags().Args())
		}
		if err != nil || !cmd.Runnable() {
			t.Errorf("%s%v", line, err)
		}
		n++
	}
	if n < 30 {
		t.Errorf("%d command lines", n)
	}
}

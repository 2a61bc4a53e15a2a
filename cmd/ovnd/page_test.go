//go:build linux

package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

const commandsPage = "../../docs/reference/cli.md"

// docs/reference/cli.md contains the help text of every command.
func TestCommandsPage(t *testing.T) {
	want := page(newRootCommand(&cli.CLI{}))
	if os.Getenv("OVND_UPDATE") != "" {
		if err := os.WriteFile(commandsPage, []byte(want), 0o644); err != nil { //nolint:gosec // a page of the documentation
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(commandsPage)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("docs/reference/cli.md differs from the commands: OVND_UPDATE=1 go test -run TestCommandsPage ./cmd/ovnd writes it")
	}
}

// page returns the help texts of all commands, in the order of the overview.
func page(root *cobra.Command) string {
	var index, text strings.Builder
	cli.EachCommand(root, func(cmd *cobra.Command) {
		if cmd != root && !cmd.IsAvailableCommand() || cmd.HasParent() && cmd.Parent().Name() == "completion" {
			return
		}
		path := cmd.CommandPath()
		if cmd != root && cmd.Parent() == root {
			fmt.Fprintf(&index, "- [`%s`](#%s): %s\n", path, strings.ReplaceAll(path, " ", "-"), cmd.Short)
		}
		fmt.Fprintf(&text, "\n## %s\n\n```text\n%s\n```\n", path, strings.TrimSpace(cmd.UsageString()))
	})
	return "# Commands\n\nThe help text of every command, as `ovnd COMMAND --help` prints it. This page is\ngenerated: see `cmd/ovnd/page_test.go`.\n\n" + index.String() + text.String()
}

//go:build linux

package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/entry"
)

// addRefusals adds a hidden command for each one that only the full program has.
func addRefusals(root *cobra.Command) {
	for _, name := range entry.CommandNames() {
		exists := slices.ContainsFunc(root.Commands(), func(cmd *cobra.Command) bool { return cmd.Name() == name })
		if exists || name == "completion" { // cobra adds that one
			continue
		}
		root.AddCommand(&cobra.Command{
			Use: name, Hidden: true, DisableFlagParsing: true, Short: cli.FullProgram,
			RunE: func(cmd *cobra.Command, _ []string) error {
				return cli.NeedsFullProgram(strconv.Quote(cmd.CommandPath()))
			},
		})
	}
}

// explainUnknown names the full program when a command or flag is unknown, because that program may have it.
func explainUnknown(root *cobra.Command) {
	withHint := func(err error) error {
		if e, ok := errors.AsType[*cli.ExitError](err); ok {
			return cli.Exit(e.Code, e.Text+"\n\n"+cli.FullProgram)
		}
		return fmt.Errorf("%w\n\n%s", err, cli.FullProgram)
	}
	flagError := root.FlagErrorFunc()
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if _, unknown := errors.AsType[*pflag.NotExistError](err); unknown {
			return withHint(flagError(cmd, err))
		}
		return flagError(cmd, err)
	})
	cli.EachCommand(root, func(cmd *cobra.Command) {
		if !cmd.HasSubCommands() {
			return
		}
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if err := cli.KnownSubcommand(cmd, args); err != nil {
				return withHint(err)
			}
			return nil
		}
	})
}

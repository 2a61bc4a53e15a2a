package startup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// AddConfigInit adds `config init`, which writes the node's configuration file. The
// other commands of `config` are Docker's, for the configs of services.
func AddConfigInit(root *cobra.Command, c *cli.CLI) {
	i := slices.IndexFunc(root.Commands(), func(cmd *cobra.Command) bool { return cmd.Name() == "config" })
	if i < 0 {
		root.AddCommand(cli.NewGroup("config", "Write the node's configuration file"))
		i = len(root.Commands()) - 1
	}
	up := cli.Find(root, "up")
	root.Commands()[i].AddCommand(&cobra.Command{
		Use:   "init",
		Short: "Write a configuration file for \"ovnd up\", with every option as a comment",
		Long: `Write a configuration file for "ovnd up", with every option as a comment, to
$XDG_CONFIG_HOME/ovnd/config.toml or ~/.config/ovnd/config.toml. Options on the
command line win over the environment, and that wins over the file.`,
		Args: cli.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			path := ConfigFile()
			if path == "" {
				return errors.New("this user has no home directory: set XDG_CONFIG_HOME")
			}
			_ = up.InheritedFlags() // adds the global ones to Flags
			if err := writeNew(path, configTemplate(up.Flags())); err != nil {
				return err
			}
			fmt.Fprintln(c.Out, path)
			return nil
		},
	})
}

// writeNew writes a new file. It returns an error if the file exists.
func writeNew(path, text string) error {
	if _, err := os.Lstat(path); err == nil {
		return fmt.Errorf("%s exists: edit it, or remove it first", path)
	}
	if err := atomicfile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(path, []byte(text))
}

// configTemplate returns a configuration file in which every option is commented out.
func configTemplate(flags *pflag.FlagSet) string {
	b := &strings.Builder{}
	b.WriteString(`# Options of "ovnd up", for all nodes of this user. The node reads them when it starts.
# An option on the command line wins over its environment variable, as
# OVND_ADVERTISE_ADDR, and that wins over this file.
`)
	for _, f := range options(flags) {
		value := f.DefValue
		switch f.Value.Type() {
		case "stringSlice", "list":
			value = "[]"
		case "string":
			value = fmt.Sprintf("%q", value)
		}
		fmt.Fprintf(b, "\n%s#%s = %s\n", comment(f.Usage), f.Name, value)
	}
	return b.String()
}

// comment returns text as lines of a TOML comment.
func comment(text string) string {
	const width = 90
	b := &strings.Builder{}
	line := "#"
	for word := range strings.FieldsSeq(text) {
		if len(line)+1+len(word) > width {
			b.WriteString(line + "\n")
			line = "#"
		}
		line += " " + word
	}
	return b.String() + line + "\n"
}

package connect

import (
	"fmt"
	"io"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// proxyVariables are those that `env` sets, in upper and lower case.
var proxyVariables = []string{"ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"}

// A shell has the syntax of a command interpreter, as formats for fmt.
type shell struct {
	set     string // of name and value. No value has a quote
	unset   string // of a name in upper and in lower case
	comment string // begins a comment
}

var shells = map[string]shell{
	"sh":         {"export %s='%s'\n", "unset %s %s\n", "#"},
	"fish":       {"set -gx %s '%s';\n", "set -e %s %s;\n", "#"},
	"powershell": {"$Env:%s = '%s'\n", "Remove-Item Env:%s, Env:%s -ErrorAction SilentlyContinue\n", "#"},
	"cmd":        {"set \"%s=%s\"\n", "set %s=\nset %s=\n", "rem"},
}

// defaultShell returns PowerShell on Windows, except in a shell such as Git Bash.
func defaultShell() shell {
	if runtime.GOOS == "windows" && os.Getenv("SHELL") == "" {
		return shells["powershell"]
	}
	return shells["sh"]
}

// NewEnvCommand returns `env`.
func NewEnvCommand(c *cli.CLI) *cobra.Command {
	var unset bool
	var shellName string
	cmd := &cobra.Command{
		Use:   "env [OPTIONS]",
		Short: "Print the shell settings for the node's proxy",
		Long: `Print lines for a shell that make programs use the proxy of "ovnd up --proxy".
The lines contain the proxy's password, which other users need. The last line
has the URL of a PAC file, with which a browser uses the proxy only for the
networks.`,
		Example: `  eval "$(ovnd env)"
  eval "$(ovnd env --unset)"
  ovnd env --shell powershell | Invoke-Expression`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			sh, known := shells[shellName]
			if shellName == "" {
				sh = defaultShell()
			} else if !known {
				return fmt.Errorf(`--shell: %q is not "sh", "fish", "powershell" or "cmd"`, shellName)
			}
			if unset {
				for _, name := range proxyVariables {
					fmt.Fprintf(c.Out, sh.unset, name, strings.ToLower(name))
				}
				return nil
			}
			if err := c.NeedLocal("env"); err != nil {
				return err
			}
			api, err := c.API()
			if err != nil {
				return err
			}
			env, err := api.Env(cmd.Context())
			if err != nil {
				return err
			}
			sh.print(c.Out, env.Env, env.PAC)
			return nil
		},
	}
	cmd.Flags().BoolVarP(&unset, "unset", "u", false, "Print lines that remove the settings")
	cmd.Flags().StringVar(&shellName, "shell", "", `Syntax of the lines ("sh", "fish", "powershell", "cmd") (default "sh", on Windows "powershell")`)
	cli.CompleteValues(cmd, "shell", slices.Sorted(maps.Keys(shells))...)
	return cmd
}

// print prints lines that set variables, and the URL of a PAC file as a comment.
func (sh shell) print(w io.Writer, env []string, pac string) {
	for _, line := range WithCallersNoProxy(env) {
		name, value, _ := strings.Cut(line, "=")
		fmt.Fprintf(w, sh.set, name, value)
	}
	if pac != "" {
		fmt.Fprintln(w, sh.comment, "PAC URL for browsers:", pac)
	}
}

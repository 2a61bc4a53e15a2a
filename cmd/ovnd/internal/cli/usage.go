package cli

import (
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"
)

// usageTemplate is the layout of Docker's help texts.
const usageTemplate = `Usage:  {{.UseLine}}{{if and .HasAvailableSubCommands .HasParent}} COMMAND{{end}}

{{with or .Long .Short}}{{trimTrailingWhitespaces .}}{{end}}
{{- with aliases .}}

Aliases:
  {{.}}
{{- end}}
{{- if .HasExample}}

Examples:
{{.Example}}
{{- end}}
{{- range sections .}}

{{.Title}}:
{{- range .Commands}}
  {{rpad .Name .NamePadding}} {{.Short}}
{{- end}}
{{- end}}
{{- with flagUsages .}}

{{if $.HasParent}}Options{{else}}Global Options{{end}}:
{{.}}
{{- end}}
{{- if .HasAvailableSubCommands}}

Run '{{.CommandPath}} COMMAND --help' for more information on a command.
{{- end}}
`

// Widths of help texts, in columns.
const (
	narrowestHelp = 40
	UsualHelp     = 80 // without a terminal
)

// A section is a titled list of subcommands in a help text.
type section struct {
	Title    string
	Commands []*cobra.Command
}

// sections returns the visible subcommands by their groups, followed by those without a group.
func sections(cmd *cobra.Command) (list []section) {
	for _, group := range append(slices.Clip(cmd.Groups()), &cobra.Group{Title: "Commands"}) {
		members := slices.DeleteFunc(slices.Clone(cmd.Commands()), func(sub *cobra.Command) bool { return sub.GroupID != group.ID || !sub.IsAvailableCommand() })
		if len(members) > 0 {
			list = append(list, section{group.Title, members})
		}
	}
	return list
}

func init() {
	cobra.AddTemplateFunc("sections", sections)
	cobra.AddTemplateFunc("flagUsages", func(cmd *cobra.Command) string {
		return strings.TrimRight(cmd.LocalFlags().FlagUsagesWrapped(TerminalWidth()-1), "\n")
	})
	cobra.AddTemplateFunc("aliases", func(cmd *cobra.Command) string {
		if len(cmd.Annotations[DockerPaths]) > 0 {
			return strings.Join(existing(cmd), ", ")
		}
		if len(cmd.Aliases) == 0 {
			return ""
		}
		paths := make([]string, 0, 1+len(cmd.Aliases))
		for _, name := range append([]string{cmd.Name()}, cmd.Aliases...) {
			paths = append(paths, cmd.Parent().CommandPath()+" "+name)
		}
		return strings.Join(paths, ", ")
	})
}

// DockerPaths is the annotation with the command lines under which Docker has a command,
// separated by ", ": "ovnd image pull, ovnd pull".
const DockerPaths = "aliases"

// existing returns those of a command's DockerPaths that ovnd has, or nil if there is only
// one.
func existing(cmd *cobra.Command) []string {
	names := cmd.Annotations[DockerPaths]
	paths := slices.DeleteFunc(strings.Split(names, ", "), func(path string) bool {
		found, _, err := cmd.Root().Find(strings.Fields(path)[1:])
		return err != nil || found.Annotations[DockerPaths] != names
	})
	if len(paths) == 1 {
		return nil
	}
	return paths
}

// meantBy returns the commands that a user may mean by a top-level command that ovnd lacks:
// Docker has them under this name, or they list it in SuggestFor.
func meantBy(root *cobra.Command, name string) (paths []string) {
	EachCommand(root, func(cmd *cobra.Command) {
		docker := strings.Split(cmd.Annotations[DockerPaths], ", ")
		if slices.Contains(cmd.SuggestFor, name) || slices.Contains(docker, root.Name()+" "+name) {
			paths = append(paths, cmd.CommandPath())
		}
	})
	return paths
}

// TerminalWidth returns the columns that output may use.
func TerminalWidth() int {
	width, _, err := term.GetSize(int(os.Stdout.Fd()))
	if err != nil || width == 0 {
		return UsualHelp
	}
	return max(width, narrowestHelp)
}

// OwnRun is the annotation of a group whose RunE SetUsage does not replace.
const OwnRun = "own-run"

// SetUsage gives all commands Docker's help layout and error messages for wrong command
// lines.
func SetUsage(root *cobra.Command) {
	root.SetUsageTemplate(usageTemplate)
	root.SetHelpTemplate("{{.UsageString}}")
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if words := cmd.Flags().Args(); cmd.HasSubCommands() && len(words) > 0 {
			return KnownSubcommand(cmd, words) // its flags are unknown for that reason
		}
		return Exit(ExitOwnFailure, fmt.Sprintf("%v%s\n\nUsage:  %s\n\nRun '%s --help' for more information", err, suggestFlag(cmd, err), cmd.UseLine(), cmd.CommandPath()))
	})
	EachCommand(root, func(cmd *cobra.Command) {
		cmd.DisableFlagsInUseLine = true
		addHelpFlag(cmd)
		if cmd.HasSubCommands() && cmd.Annotations[OwnRun] == "" {
			cmd.Args, cmd.RunE = KnownSubcommand, showCommands
		}
	})
}

// addHelpFlag adds --help, and -h unless the command has another use for it, as
// `run --hostname`.
func addHelpFlag(cmd *cobra.Command) {
	if cmd.Flags().Lookup("help") != nil {
		return // Docker's `create` has its own
	}
	flags, short := cmd.Flags(), "h"
	if flags.ShorthandLookup(short) != nil {
		short = ""
	}
	flags.BoolP("help", short, false, "Print usage")
	flags.Lookup("help").Hidden = true
}

// Suggest returns a hint if one of the words is similar to typed.
func Suggest(typed, prefix string, words []string) string {
	// cobra compares words. One letter in three may be wrong, two at most.
	near := cobra.Command{SuggestionsMinimumDistance: min(len(typed)/3, 2)}
	for _, w := range words {
		near.AddCommand(&cobra.Command{Use: w, Run: func(*cobra.Command, []string) {}})
	}
	found := near.SuggestionsFor(typed)
	for _, w := range words {
		if swapped(typed, w) && !slices.Contains(found, w) {
			found = append(found, w)
		}
	}
	for i := range found {
		found[i] = prefix + found[i]
	}
	return didYouMean(found)
}

func didYouMean(words []string) string {
	if len(words) == 0 {
		return ""
	}
	return fmt.Sprintf("\nDid you mean %s?", strings.Join(words, " or "))
}

// swapped reports whether two neighbouring letters of a are exchanged in b.
func swapped(a, b string) bool {
	for i := range len(a) - 1 {
		if a[i] != a[i+1] && a[:i]+a[i+1:i+2]+a[i:i+1]+a[i+2:] == b {
			return true
		}
	}
	return false
}

// suggestFlag returns a hint for an unknown flag.
func suggestFlag(cmd *cobra.Command, err error) string {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return ""
	}
	if run, _, err := cmd.Root().Find([]string{"container", "run"}); err == nil && cmd.CommandPath() == "ovnd run" {
		name := unknown.GetSpecifiedName()
		isShorthand := len(name) == 1 && run.Flags().ShorthandLookup(name) != nil
		if run.Flags().Lookup(name) != nil || isShorthand {
			return "\nFor a container image: ovnd container run"
		}
	}
	if len(unknown.GetSpecifiedName()) < 3 {
		return ""
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			names = append(names, f.Name)
		}
	})
	return Suggest(unknown.GetSpecifiedName(), "--", names)
}

// EachCommand calls do for cmd and all its subcommands.
func EachCommand(cmd *cobra.Command, do func(*cobra.Command)) {
	do(cmd)
	for _, sub := range cmd.Commands() {
		EachCommand(sub, do)
	}
}

// NewGroup returns a command that only has subcommands; SetUsage makes it list them.
func NewGroup(use, short string, subcommands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	cmd.AddCommand(subcommands...)
	return cmd
}

func showCommands(cmd *cobra.Command, _ []string) error {
	cmd.SetOut(cmd.ErrOrStderr())
	return cmd.Help()
}

// KnownSubcommand returns an error with a hint if a group of commands has arguments.
func KnownSubcommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	usage := ""
	if cmd.HasParent() {
		usage = "Usage:  " + cmd.UseLine() + "\n\n"
	}
	var names []string
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			names = append(names, sub.Name())
		}
	}
	hint := Suggest(args[0], cmd.CommandPath()+" ", names)
	if meant := meantBy(cmd, args[0]); len(meant) > 0 && !cmd.HasParent() {
		hint = didYouMean(meant)
	}
	return fmt.Errorf("%s: unknown command: %s %s%s\n\n%sRun '%s --help' for more information",
		cmd.Root().Name(), cmd.CommandPath(), args[0], hint, usage, cmd.CommandPath())
}

// Checks of the number of arguments, with Docker's messages.
var (
	NoArgs   = argCount(0, 0, "accepts no arguments", "Run")
	OneArg   = argCount(1, 1, "requires 1 argument", "Run")
	TwoArgs  = argCount(2, 2, "requires 2 arguments", "Run")
	SomeArgs = argCount(1, math.MaxInt, "requires at least 1 argument", "See")
	// OneOrTwoArgs is for commands whose first argument is optional.
	OneOrTwoArgs = argCount(1, 2, "requires 1 or 2 arguments", "Run")
	// OptionalArg accepts one argument or none.
	OptionalArg = argCount(0, 1, "requires at most 1 argument", "Run")
)

func argCount(least, most int, mistake, hint string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < least || len(args) > most {
			return UsageError(cmd, mistake, hint)
		}
		return nil
	}
}

// UsageError words a usage error as Docker does: its hints begin with Run or See.
func UsageError(cmd *cobra.Command, mistake, hint string) error {
	return fmt.Errorf("%s: '%s' %s\n\nUsage:  %s\n\n%s '%s --help' for more information",
		cmd.Root().Name(), cmd.CommandPath(), mistake, cmd.UseLine(), hint, cmd.CommandPath())
}

// InspectFormatHelp is the help text of --format for a single object.
const InspectFormatHelp = `Format output using a custom template:
'json':             Print in JSON format
'TEMPLATE':         Print output using the given Go template.
Refer to https://docs.docker.com/go/formatting/ for more information about formatting output with templates`

// Find returns a subcommand, which must exist.
func Find(group *cobra.Command, name string) *cobra.Command {
	i := slices.IndexFunc(group.Commands(), func(cmd *cobra.Command) bool { return cmd.Name() == name })
	return group.Commands()[i]
}

package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	packaged "github.com/ovnd/ovnd/packaging/systemd"
)

func NewEnableCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:     "enable",
		Aliases: []string{"service-install"},
		Short:   "Start the node at login with systemd",
		Long: `Write a systemd user unit for this program and enable it. The node starts now and
at each login, or at boot if this user may turn on lingering. It uses the options
of its last start and of the file that "ovnd config init" writes.`,
		Example: `  ovnd enable
  ovnd --state-dir ~/n2 enable    # a second unit, for another node`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			u, err := unitOf(c)
			if err != nil {
				return err
			}
			return u.enable(cmd.Context(), c)
		},
	}
}

func NewDisableCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:     "disable",
		Aliases: []string{"service-uninstall"},
		Short:   "Undo \"ovnd enable\"",
		Long: `Stop the node that systemd started, and remove its unit. The node stays a member
of the swarm: "ovnd up" starts it again.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			u, err := unitOf(c)
			if err != nil {
				return err
			}
			return u.disable(cmd.Context(), c)
		},
	}
}

// A unit is the systemd user unit of one node.
type unit struct {
	name, path string
	stateDir   string // "" for the default node
}

// lingerMark is a line of a unit for which lingering was turned on.
const lingerMark = "# ovnd enable has turned lingering on.\n"

// unitOf returns the unit of the node that the flags name.
func unitOf(c *cli.CLI) (*unit, error) {
	config := configFile()
	if config == "" {
		return nil, errors.New("this user has no home directory for a systemd unit: set HOME")
	}
	u := &unit{name: "ovnd.service"}
	if dir := c.StateDirOrEnv(); dir != "" {
		paths, err := statedir.Resolve(dir)
		if err != nil {
			return nil, err
		}
		u.stateDir = paths.StateDir
		// Two directories may have one name: the whole path is in the unit's.
		id := regexp.MustCompile(`[^a-zA-Z0-9]+`).ReplaceAllString(strings.Trim(u.stateDir, "/"), "-")
		u.name = "ovnd-" + id + ".service"
	}
	u.path = filepath.Join(filepath.Dir(filepath.Dir(config)), "systemd", "user", u.name)
	return u, nil
}

func (u *unit) enable(ctx context.Context, c *cli.CLI) error {
	program, err := installedProgram()
	if err != nil {
		return err
	}
	if err := systemctl(ctx, "show-environment"); err != nil {
		return fmt.Errorf("systemd does not manage this user's services: %w\n%s", err, u.withoutSystemd(program))
	}
	lingers := u.lingers(ctx)
	if err := os.MkdirAll(filepath.Dir(u.path), 0o755); err != nil { //nolint:gosec // as systemctl makes it
		return err
	}
	text := u.text(program)
	old, oldErr := os.ReadFile(u.path)
	if strings.HasPrefix(string(old), lingerMark) {
		text = lingerMark + text
	}
	if !lingers && output(ctx, "loginctl", "enable-linger") == nil {
		lingers, text = true, lingerMark+text
	}
	if oldErr == nil {
		_ = os.Chmod(u.path, 0o600)
	}
	if err := os.WriteFile(u.path, []byte(text), 0o600); err != nil { // proxy variables may have a password
		return err
	}
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	_, err = cli.Status(ctx, paths.APIHost())
	running := err == nil
	args := []string{"enable", u.name}
	if !running {
		args = []string{"enable", "--now", u.name}
	}
	if err := errors.Join(systemctl(ctx, "daemon-reload"), systemctl(ctx, args...)); err != nil {
		err = fmt.Errorf("%w\nTo see why, start the node by hand: %s up", err, c.Program())
		if oldErr == nil {
			return err // the node was enabled before, and stays so
		}
		return errors.Join(err, u.remove(ctx, text))
	}
	u.tell(c, lingers, running)
	return nil
}

// withoutSystemd returns how a node starts where systemd does not start it. cron has neither the
// shell's PATH nor its own variable for sockets, so clients of Docker have to ask for the socket.
func (u *unit) withoutSystemd(program string) string {
	line := cli.ShellQuote(program)
	if u.stateDir != "" {
		line += " --state-dir " + cli.ShellQuote(u.stateDir)
	}
	line += " up"
	return fmt.Sprintf(`Start the node instead
  at login, by this line in ~/.profile:           %s
  with the machine, by this line in "crontab -e": @reboot %s
Clients of Docker find a node that cron started with: export DOCKER_HOST=$(ovnd status -f 'unix://{{.Addresses.API}}')`, line, strings.ReplaceAll(line, "%", `\%`))
}

func (u *unit) tell(c *cli.CLI, lingers, running bool) {
	if lingers {
		fmt.Fprintf(c.Out, "The node starts with the machine: %s\n", u.path)
	} else {
		fmt.Fprintf(c.Out, "The node starts at login and ends at logout: %s\n", u.path)
		fmt.Fprintln(c.Err, "To start it with the machine, an administrator has to run: loginctl enable-linger "+os.Getenv("USER"))
	}
	if running {
		fmt.Fprintf(c.Err, "The node is already running without systemd. To let systemd run it: %s down && systemctl --user start %s\n", c.Program(), u.name)
	}
}

func (u *unit) disable(ctx context.Context, c *cli.CLI) error {
	text, err := os.ReadFile(u.path)
	if errors.Is(err, fs.ErrNotExist) {
		fmt.Fprintf(c.Out, "There is no unit %s.\n", u.path)
		return nil
	}
	if err != nil {
		return err
	}
	if err := u.remove(ctx, string(text)); err != nil {
		return err
	}
	fmt.Fprintf(c.Out, "Removed %s.\n", u.path)
	return nil
}

// remove stops the node and removes its unit, whose text says whether lingering was on
// before.
func (u *unit) remove(ctx context.Context, text string) error {
	if err := systemctl(ctx, "disable", "--now", u.name); err != nil {
		return err
	}
	if err := os.Remove(u.path); err != nil {
		return err
	}
	var err error
	if strings.HasPrefix(text, lingerMark) {
		if err = output(ctx, "loginctl", "disable-linger"); err != nil {
			err = fmt.Errorf("lingering is still on: %w", err)
		}
	}
	return errors.Join(err, systemctl(ctx, "daemon-reload"))
}

// lingers reports whether this user's services run without a login.
func (u *unit) lingers(ctx context.Context) bool {
	out, err := exec.CommandContext(ctx, "loginctl", "show-user", fmt.Sprint(os.Getuid()), "--property=Linger").Output()
	return err == nil && strings.TrimSpace(string(out)) == "Linger=yes"
}

// text returns the unit for a program.
func (u *unit) text(program string) string {
	start := &strings.Builder{}
	start.WriteString("ExecStart=" + quoteCommand(program))
	if u.stateDir != "" {
		start.WriteString(" --state-dir " + quoteCommand(u.stateDir))
	}
	start.WriteString(" up --foreground\n")
	// Tasks run programs of the PATH, and the node must use the same directories as the shell.
	// The proxies are for managers, relays and registries.
	for _, name := range []string{
		"PATH", "XDG_CONFIG_HOME", "XDG_STATE_HOME",
		"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy",
	} {
		if v := os.Getenv(name); v != "" && !strings.ContainsAny(v, "\n") {
			start.WriteString("Environment=" + quoteUnit(name+"="+v) + "\n")
		}
	}
	_, unit, _ := strings.Cut(packaged.Unit, "\n\n") // without the instructions at the beginning
	return "# Written by \"ovnd enable\"; \"ovnd disable\" removes it.\n\n" + strings.Replace(unit, packaged.Start, start.String(), 1)
}

// quoteUnit quotes a word of a unit file (systemd.syntax(7)).
func quoteUnit(s string) string {
	return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%").Replace(s) + `"`
}

// quoteCommand quotes a word of a command line, where systemd replaces variables
// (systemd.service(5)).
func quoteCommand(s string) string { return strings.ReplaceAll(quoteUnit(s), "$", "$$") }

// executable is replaced by tests.
var executable = os.Executable

// installedProgram returns the path of this program.
func installedProgram() (string, error) {
	program, err := executable()
	if err != nil {
		return "", err
	}
	if strings.Contains(program, "/go-build") {
		return "", errors.New("\"go run\" deletes this program when it ends: install it first, with \"go install ./cmd/ovnd\"")
	}
	return program, nil
}

func systemctl(ctx context.Context, args ...string) error {
	return output(ctx, "systemctl", append([]string{"--user"}, args...)...)
}

// output runs a program and discards its output. The error contains what the program
// printed.
func output(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err == nil {
		return nil
	}
	if text := string(bytes.TrimSpace(out)); text != "" {
		return fmt.Errorf("%s %s: %s", name, strings.Join(args, " "), text)
	}
	return fmt.Errorf("%s %s: %w", name, strings.Join(args, " "), err)
}

package background

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/host/envproxy"
	packaged "github.com/ovnd/ovnd/packaging/systemd"
)

// A Unit is the systemd user unit of one node.
type Unit struct {
	Name, Path string
	StateDir   string // "" for the default node
}

// lingerMark is a line of a unit for which lingering was turned on.
const lingerMark = "# ovnd enable has turned lingering on.\n"

// NewUnit returns the unit of a node. configHome is XDG_CONFIG_HOME or its default. stateDir is an
// absolute path, or empty for the default node.
func NewUnit(configHome, stateDir string) *Unit {
	name := "ovnd.service"
	if stateDir != "" {
		// Two directories may have one name: the whole path is in the unit's.
		id := regexp.MustCompile(`[^a-zA-Z0-9]+`).ReplaceAllString(strings.Trim(stateDir, "/"), "-")
		name = "ovnd-" + id + ".service"
	}
	return &Unit{Name: name, Path: filepath.Join(configHome, "systemd", "user", name), StateDir: stateDir}
}

// CheckSystemd returns an error if systemd does not manage this user's services.
func CheckSystemd(ctx context.Context) error { return systemctl(ctx, "show-environment") }

// Enable writes the unit for a program and enables it, and with start also starts it. lingers reports
// whether it starts with the machine. If systemd refuses, the error includes hint and a new unit is removed.
func (u *Unit) Enable(ctx context.Context, program string, start bool, hint string) (lingers bool, err error) {
	lingers = u.lingers(ctx)
	if err := atomicfile.MkdirAll(filepath.Dir(u.Path), 0o755); err != nil { // as systemctl makes it
		return false, err
	}
	text := u.text(program)
	old, oldErr := os.ReadFile(u.Path)
	if strings.HasPrefix(string(old), lingerMark) {
		text = lingerMark + text
	}
	if !lingers && output(ctx, "loginctl", "enable-linger") == nil {
		lingers, text = true, lingerMark+text
	}
	target, _ := filepath.EvalSymlinks(u.Path)                                                // a user may keep the unit with other dotfiles
	if err := atomicfile.WriteMode(cmp.Or(target, u.Path), []byte(text), 0o600); err != nil { // proxy variables may have a password
		return false, err
	}
	args := []string{"enable", u.Name}
	if start {
		args = []string{"enable", "--now", u.Name}
	}
	if err := errors.Join(systemctl(ctx, "daemon-reload"), systemctl(ctx, args...)); err != nil {
		err = fmt.Errorf("%w\n%s", err, hint)
		if oldErr == nil {
			return false, err // the node was enabled before, and stays so
		}
		return false, errors.Join(err, u.remove(ctx, text))
	}
	return lingers, atomicfile.SyncFileSystem(filepath.Dir(u.Path)) // systemctl does not sync its link
}

// Disable stops the node and removes its unit. found is false if there is none.
func (u *Unit) Disable(ctx context.Context) (found bool, err error) {
	text, err := os.ReadFile(u.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, u.remove(ctx, string(text))
}

// remove stops the node and removes its unit, whose text says whether lingering was on
// before.
func (u *Unit) remove(ctx context.Context, text string) error {
	if err := systemctl(ctx, "disable", "--now", u.Name); err != nil {
		return err
	}
	if err := atomicfile.Remove(u.Path); err != nil {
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
func (u *Unit) lingers(ctx context.Context) bool {
	out, err := exec.CommandContext(ctx, "loginctl", "show-user", fmt.Sprint(os.Getuid()), "--property=Linger").Output()
	return err == nil && strings.TrimSpace(string(out)) == "Linger=yes"
}

// text returns the unit for a program.
func (u *Unit) text(program string) string {
	start := &strings.Builder{}
	start.WriteString("ExecStart=" + quoteCommand(program))
	if u.StateDir != "" {
		start.WriteString(" --state-dir " + quoteCommand(u.StateDir))
	}
	start.WriteString(" up --foreground\n")
	// Tasks run programs of the PATH, and the node must use the same directories as the shell.
	// The proxies are for managers, relays and registries.
	for _, name := range append([]string{"PATH", "XDG_CONFIG_HOME", "XDG_STATE_HOME"}, envproxy.Variables...) {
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

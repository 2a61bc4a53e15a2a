package background

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// checkTimeout limits the check of a start, which may wait a minute for a sandbox on a busy machine.
const checkTimeout = 90 * time.Second

// ErrWouldNotStart is wrapped by the error of an upgrade that has left the node alone for that reason.
var ErrWouldNotStart = errors.New("the node was left running, because it would not start again")

// checkStart runs the command line of a node with [CheckFlag], and returns why it would not start. So the program
// that has to start gives the verdict, with the environment and directory that it will have.
func checkStart(ctx context.Context, start *exec.Cmd) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	said, err := outputOf(ctx, start, "--"+CheckFlag)
	switch {
	case err == nil && strings.HasSuffix(said, CheckPassed):
		return nil
	case strings.Contains(said, "unknown flag: --"+CheckFlag): // it came with 0.12
		return fmt.Errorf("%s is ovnd 0.11 or older, to which a running node cannot go back: install this version there", start.Path)
	case ctx.Err() != nil:
		return fmt.Errorf("the check whether it would start has not finished: %w", ctx.Err())
	case err == nil:
		return fmt.Errorf("%s is not the program ovnd", start.Path)
	case said == "":
		return fmt.Errorf("cannot run %s: %w", start.Path, err)
	}
	return errors.New(said)
}

// outputOf runs the command line of a node with more arguments, and hides systemd from it.
func outputOf(ctx context.Context, start *exec.Cmd, more ...string) (string, error) {
	cmd := exec.CommandContext(ctx, start.Path)
	cmd.Args, cmd.Dir, cmd.WaitDelay = slices.Concat(start.Args, more), start.Dir, time.Second
	cmd.Env = slices.DeleteFunc(slices.Clone(start.Env), func(v string) bool { return strings.HasPrefix(v, "NOTIFY_SOCKET=") })
	out, err := cmd.CombinedOutput()
	return string(bytes.TrimSpace(out)), err
}

// checkReplace returns why [runningNode.replace] would not start this program.
func (n *runningNode) checkReplace(ctx context.Context, paths statedir.Paths, outside bool) error {
	if err := checkStart(ctx, n.reStartCommand(tokenarg.OwnProgram(), paths, outside)); err != nil {
		return err
	}
	log, err := os.OpenFile(paths.LogFile, os.O_WRONLY, 0) // openLog might rotate the log of the running node
	if err != nil {
		return fmt.Errorf("log: %w", err)
	}
	return log.Close()
}

// checkAsStarted is checkStart for a supervisor, which repeats the node's command line with a program.
func (n *runningNode) checkAsStarted(ctx context.Context, program string) error {
	dir, _ := os.Readlink(n.file("cwd")) // then it is this process's
	if _, err := os.Stat(dir); err != nil {
		dir = ""
	}
	return checkStart(ctx, &exec.Cmd{Path: program, Args: n.args, Env: n.env, Dir: dir})
}

// checkUnit returns why systemd would not start the node again after SIGKILL. systemd starts the program of the unit,
// which need not be this one. name and unit are from showUnit.
func (n *runningNode) checkUnit(ctx context.Context, name string, unit map[string]string) error {
	if unit["MainPID"] != strconv.Itoa(n.pid) { // systemd does not answer, or a script runs the node
		program := n.args[0]
		if _, err := os.Stat(program); err != nil || !filepath.IsAbs(program) {
			program = tokenarg.OwnProgram()
		}
		return n.checkAsStarted(ctx, program)
	}
	if restart := unit["Restart"]; slices.Contains([]string{"no", "on-success", "on-watchdog"}, restart) {
		return fmt.Errorf("the unit %s has Restart=%s: set Restart=on-failure, and reload systemd", name, restart)
	}
	// The value is "{ path=PROGRAM ; argv[]=WORD WORD ; ignore_errors=no ; ... }".
	program, rest, ok := strings.Cut(strings.TrimPrefix(unit["ExecStart"], "{ path="), " ; argv[]=")
	if !ok {
		return fmt.Errorf("the unit %s has no command: restore its file, and reload systemd", name)
	}
	line, _, _ := strings.Cut(rest, " ; ignore_errors=")
	if _, err := exec.LookPath(program); err != nil && filepath.IsAbs(program) { // else systemd searches its own path
		return fmt.Errorf("the unit %s cannot run its program: %w: install this version there, or run \"ovnd enable\"", name, err)
	}
	if !filepath.IsAbs(program) || line != strings.Join(append([]string{program}, n.args[1:]...), " ") {
		// Variables, a script or an edit of the unit: the words do not tell which options the node will get.
		slog.Warn("the start is not checked, because the unit's command differs from the node's", "unit", name, "command", line)
		return nil
	}
	return n.checkAsStarted(ctx, program)
}

// showUnit returns the name and some properties of the node's systemd unit, or none.
func (n *runningNode) showUnit(ctx context.Context) (name string, properties map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	groups, _ := os.ReadFile(n.file("cgroup")) // then it has no unit
	manager := "--system"
	for _, part := range strings.FieldsFunc(string(groups), func(r rune) bool { return r == '/' || r == '\n' }) {
		if strings.HasPrefix(part, "user@") {
			manager = "--user"
		} else if strings.HasSuffix(part, ".service") {
			name = part
		}
	}
	if name == "" {
		return "", nil
	}
	out, _ := exec.CommandContext(ctx, "systemctl", manager, "show", "--property=MainPID,Restart,ExecStart", name).Output() // likewise
	properties = make(map[string]string)
	for line := range strings.SplitSeq(string(out), "\n") {
		key, value, _ := strings.Cut(line, "=")
		properties[key] = value
	}
	return name, properties
}

package background

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// ReadyEnv has the number of the descriptor or handle on which a node in the background
// reports the result of its start: one line of JSON, a Report. The end of the
// file without one means that the process died.
const ReadyEnv = "OVND_READY_FD"

const (
	// CheckFlag makes `up --foreground` only check that it could replace the running node. It then prints CheckPassed,
	// or fails as the start would. Programs of different versions use both with each other.
	CheckFlag = "check-start"
	// CheckPassed is the output of a check that has found no obstacle.
	CheckPassed = "The node can start."
)

// A Report is the result of a node's start.
type Report struct {
	Ready bool   `json:",omitempty"`
	Error string `json:",omitempty"`
}

// A reporter sends the first report it is given. A nil reporter sends none.
type reporter struct{ pipe *os.File }

// openReport opens the descriptor of ReadyEnv, and unsets the variable so that no
// other node uses it. It returns nil if there is none.
func openReport() (*reporter, error) {
	v, ok := os.LookupEnv(ReadyEnv)
	if !ok {
		return nil, nil
	}
	fd, err := strconv.Atoi(v)
	if err != nil {
		return nil, fmt.Errorf("%s: %q is not a descriptor", ReadyEnv, v)
	}
	if err := os.Unsetenv(ReadyEnv); err != nil {
		return nil, err
	}
	return &reporter{os.NewFile(uintptr(fd), "ready pipe")}, nil
}

func (r *reporter) send(report Report) {
	if r == nil || r.pipe == nil {
		return
	}
	// The process that waited for it may have ended; the node lives on.
	_ = json.NewEncoder(r.pipe).Encode(report)
	_ = r.pipe.Close()
	r.pipe = nil
}

// Start runs the command line args again with --foreground in a
// session of its own, and returns when that node is ready. If the node fails to
// start, or if ctx ends, nothing is left running.
func Start(ctx context.Context, args, env []string, joinToken string, paths statedir.Paths) error {
	child := exec.Command(tokenarg.OwnProgram())
	child.Args, _ = tokenarg.Remove(append(append([]string{os.Args[0]}, args...), "--foreground"))
	child.Env = env
	if joinToken != "" {
		child.Env = append(child.Env, tokenarg.MovedEnv+"="+joinToken)
	}
	return StartCommand(ctx, child, paths)
}

// StartCommand is Start for a command that has --foreground.
func StartCommand(ctx context.Context, child *exec.Cmd, paths statedir.Paths) error {
	if err := closeInheritedFiles(); err != nil {
		return err
	}
	log, err := openLog(paths)
	if err != nil {
		return err
	}
	defer log.Close() // the child writes to it
	pipe, err := Spawn(child, log)
	if err != nil {
		return fmt.Errorf("node: %w", err)
	}
	defer pipe.Close()
	stop := context.AfterFunc(ctx, func() { _ = terminate(child.Process) })
	defer stop()
	var report Report
	if json.NewDecoder(pipe).Decode(&report) == nil && report.Ready {
		return child.Process.Release()
	}
	// The process state below says how it ended.
	_ = child.Wait()
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted: the node was stopped")
	case report.Error != "":
		return errors.New(report.Error)
	default:
		return fmt.Errorf("the node ended before it was ready (%v): see %s", child.ProcessState, paths.LogFile)
	}
}

// Spawn starts a node in a session of its own, with its output in log. It returns the pipe on which
// the node sends its [Report]. The caller closes it.
func Spawn(child *exec.Cmd, log *os.File) (pipe *os.File, err error) {
	ours, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close() // so that only the child holds it
	child.Stdout, child.Stderr = log, log
	if err := startDetached(child, theirs); err != nil {
		return nil, errors.Join(err, ours.Close())
	}
	return ours, nil
}

// Run runs a node or guest in this process. If `up` started the process in the background, it
// reports the result of the start there, and so it does to systemd, which also shows the text of describe.
// run must call ready when the start has succeeded.
func Run(ctx context.Context, paths statedir.Paths, describe func(types.Status) string, run func(ready func()) error) error {
	sd := openSystemd()
	defer context.AfterFunc(ctx, func() {
		sd.stopping()
		sd.extendStop(paths)
	})()
	report, err := openReport()
	if err == nil {
		err = closeInheritedFiles()
	}
	if err != nil {
		return err
	}
	if report != nil {
		// A node in the background must not keep the caller's working directory busy.
		if err := os.Chdir("/"); err != nil {
			return err
		}
	}
	err = run(func() {
		report.send(Report{Ready: true})
		sd.ready(ctx, paths, describe)
	})
	if err != nil {
		report.send(Report{Error: err.Error()})
	}
	return err
}

// Status asks the daemon of these directories for its status.
func Status(ctx context.Context, paths statedir.Paths) (types.Status, error) {
	api, err := ovnd.New(paths.APIHost())
	if err != nil {
		return types.Status{}, err
	}
	defer api.Close()
	return StatusOf(ctx, api)
}

// StatusOf asks a daemon for its status, and gives up if it accepts connections but does not answer.
func StatusOf(ctx context.Context, api *ovnd.Client) (types.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return api.Status(ctx)
}

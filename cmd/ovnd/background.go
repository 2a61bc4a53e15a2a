package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/node"
)

// readyEnv has the number of the descriptor on which a node in the background
// reports the result of its start: one line of JSON, a startReport. The end of the
// file without one means that the process died.
const readyEnv = "OVND_READY_FD"

// A startReport is the result of a node's start.
type startReport struct {
	Ready bool   `json:",omitempty"`
	Error string `json:",omitempty"`
}

// A reporter sends the first report it is given. A nil reporter sends none.
type reporter struct{ pipe *os.File }

// openReport opens the descriptor of readyEnv, and unsets the variable so that no
// other node uses it. It returns nil if there is none.
func openReport() (*reporter, error) {
	v, ok := os.LookupEnv(readyEnv)
	if !ok {
		return nil, nil
	}
	fd, err := strconv.Atoi(v)
	if err != nil {
		return nil, fmt.Errorf("%s: %q is not a descriptor", readyEnv, v)
	}
	if err := os.Unsetenv(readyEnv); err != nil {
		return nil, err
	}
	return &reporter{os.NewFile(uintptr(fd), "ready pipe")}, nil
}

func (r *reporter) send(report startReport) {
	if r == nil || r.pipe == nil {
		return
	}
	// The process that waited for it may have ended; the node lives on.
	_ = json.NewEncoder(r.pipe).Encode(report)
	_ = r.pipe.Close()
	r.pipe = nil
}

// closeInheritedFiles keeps child processes from inheriting files that the shell
// left open: a node outlives its shell, and its tasks are other people's programs.
func closeInheritedFiles() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
	return nil
}

// startInBackground runs the command line args again with --foreground in a
// session of its own, and returns when that node is ready. If the node fails to
// start, or if ctx ends, nothing is left running.
func startInBackground(ctx context.Context, args []string, joinToken string, paths node.Paths) error {
	child := exec.Command("/proc/self/exe", append(slices.Clone(args), "--foreground")...)
	child.Args[0] = os.Args[0]
	child.Env = os.Environ()
	if joinToken != "" {
		child.Env = append(child.Env, movedTokenEnv+"="+joinToken)
	}
	return runInBackground(ctx, child, paths)
}

// runInBackground starts a node, as startInBackground does.
func runInBackground(ctx context.Context, child *exec.Cmd, paths node.Paths) error {
	if err := closeInheritedFiles(); err != nil {
		return err
	}
	log, err := openLog(paths)
	if err != nil {
		return err
	}
	defer log.Close() // the child writes to it
	ours, theirs, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ours.Close()
	child.Env = append(child.Env, readyEnv+"=3")
	child.ExtraFiles = []*os.File{theirs}
	child.Stdout, child.Stderr = log, log
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = child.Start()
	_ = theirs.Close() // so that only the child holds it
	if err != nil {
		return fmt.Errorf("node: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = child.Process.Signal(unix.SIGTERM) })
	defer stop()
	var report startReport
	if json.NewDecoder(ours).Decode(&report) == nil && report.Ready {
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

// startAgain returns a function that replaces this process by a new one with the
// same command line, environment, directory and join token. Call it before anything
// changes them.
func startAgain(joinToken string) func() error {
	dir, wrong := os.Getwd()
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, readyEnv+"=") })
	if joinToken != "" {
		env = append(env, movedTokenEnv+"="+joinToken)
	}
	return func() error {
		if err := cmp.Or(wrong, os.Chdir(dir)); err != nil {
			return err
		}
		return syscall.Exec("/proc/self/exe", os.Args, env)
	}
}

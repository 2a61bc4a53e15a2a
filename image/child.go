package image

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

const (
	// unpackName is the first argument of a child process.
	unpackName = "ovnd-unpack"
	// maxUnpackError limits the length of a child's error message in bytes.
	maxUnpackError = 4 << 10
)

// Tasks of a child process. The first argument of each is a directory.
const (
	taskExtract    = "extract"
	taskReceive    = "receive"
	taskUnpackAny  = "unpack"
	taskAssemble   = "assemble"    // also has the recipe and an offset
	taskFindDamage = "find-damage" // also has the recipe
	taskRemove     = "remove"
	taskTry        = "try"
)

// A child is this program as root of a user namespace, so that it can use files whatever
// their mode is, and create the overlay's marks for deleted files.
type child struct {
	users  Users
	kind   Kind
	input  *os.File  // may be nil
	output io.Writer // nil: wait returns the output
}

// run runs a task to its end.
func (c child) run(ctx context.Context, task string, args ...string) error {
	wait, err := c.start(ctx, task, args...)
	if err == nil {
		_, err = wait()
	}
	return err
}

// start starts a task. wait returns its output, and may be called again.
func (c child) start(ctx context.Context, task string, args ...string) (wait func() (string, error), err error) {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = append([]string{unpackName, task, c.kind.String()}, args...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // xz is an external program
	var out, problem bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &problem
	if c.input != nil {
		cmd.Stdin = c.input
	}
	if c.output != nil {
		cmd.Stdout = c.output
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	start := cmd.Start
	if c.kind == ManyUsers && c.users != nil {
		start = func() error { return c.users.Start(cmd) }
	}
	result := make(chan error, 1) // of the start, then of the end
	go func() {
		// Pdeathsig kills the child when this thread ends, which another goroutine could
		// otherwise cause.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := start()
		if result <- err; err == nil {
			result <- cmd.Wait()
		}
	}()
	if err := <-result; err != nil {
		return nil, childError(ctx, err, "")
	}
	return sync.OnceValues(func() (string, error) {
		if err := <-result; err != nil {
			return "", childError(ctx, err, strings.TrimSpace(problem.String()))
		}
		return out.String(), nil
	}), nil
}

// childError explains why a child that has printed text has failed.
func childError(ctx context.Context, err error, text string) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case text == "":
		return fmt.Errorf("%w (does this machine allow user namespaces? see ovnd doctor)", err)
	}
	return errors.New(text[:min(len(text), maxUnpackError)])
}

// MaybeUnpack unpacks a layer if this process was started to do so, and then
// does not return. It must be called early in main, and in the TestMain of tests
// that use Store.Unpack.
func MaybeUnpack() {
	if len(os.Args) < 4 || os.Args[0] != unpackName {
		return
	}
	kind, err := ParseKind(os.Args[2])
	if err == nil {
		err = runTask(os.Args[1], kind, os.Args[3], os.Args[4:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func runTask(task string, kind Kind, dir string, args []string) error {
	unpack := map[string]func(io.Reader, Kind, stagingDir) (unpacked, error){
		taskExtract: extractLayer, taskReceive: receiveLayer, taskUnpackAny: unpackAny,
	}[task]
	switch {
	case unpack != nil:
		syscall.Umask(0)
		u, err := unpack(os.Stdin, kind, stagingDir(dir))
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(u)
	case task == taskAssemble && len(args) == 2:
		offset, err := strconv.ParseInt(args[1], 10, 64)
		if err != nil {
			return err
		}
		return assemble(os.Stdout, args[0], dir, offset)
	case task == taskFindDamage && len(args) == 1:
		damage, err := findDamage(kind, args[0], dir)
		fmt.Print(damage)
		return err
	case task == taskRemove:
		return RemoveTree(dir)
	case task == taskTry:
		return tryOverlay(kind, dir)
	}
	return fmt.Errorf("unknown task %q", task)
}

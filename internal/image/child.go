package image

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/internal/proc/nschild"
)

// unpackName is the first argument of a child process.
const unpackName = "ovnd-unpack"

// Tasks of a child process. The first argument of each is a directory.
const (
	taskExtract    = "extract"
	taskReceive    = "receive"
	taskUnpackAny  = "unpack"
	taskAssemble   = "assemble"    // also has the recipe and an offset
	taskFindDamage = "find-damage" // also has the recipe
	taskAddOwners  = "add-owners"  // also has the recipe
	taskRemove     = "remove"
	taskMove       = "move" // also has the new path
	taskSize       = "size"
	taskTry        = "try"
)

// A child is this program as root of a user namespace, so that it can use files whatever
// their mode is, and create the overlay's marks for deleted files.
type child struct {
	users  Users
	kind   Kind
	input  io.Reader // may be nil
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
	var out strings.Builder
	cmd := nschild.Command{
		Args:   append([]string{unpackName, task, c.kind.String()}, args...),
		Mounts: true, Stdin: c.input, Stdout: &out,
	}
	if c.output != nil {
		cmd.Stdout = c.output
	}
	if c.kind == ManyUsers {
		cmd.Users = c.users
	}
	ended, err := cmd.Start(ctx)
	if err != nil {
		return nil, err
	}
	return func() (string, error) {
		if err := ended(); err != nil {
			return "", err
		}
		return out.String(), nil
	}, nil
}

// MaybeUnpack unpacks a layer if this process was started to do so, and then
// does not return. It must be called early in main, and in the TestMain of tests
// that use Store.Unpack.
func MaybeUnpack() {
	if len(os.Args) < 4 || os.Args[0] != unpackName {
		return
	}
	nschild.Serve(func() error {
		kind, err := ParseKind(os.Args[2])
		if err != nil {
			return err
		}
		return runTask(os.Args[1], kind, os.Args[3], os.Args[4:])
	})
}

func runTask(task string, kind Kind, dir string, args []string) error {
	unpack := map[string]func(io.Reader, Kind, stagingDir) (unpacked, error){
		taskExtract: extractLayer, taskReceive: receiveLayer, taskUnpackAny: unpackAny,
	}[task]
	switch {
	case unpack != nil:
		syscall.Umask(0)
		u, err := unpack(os.Stdin, kind, stagingDir(dir))
		if err == nil && !u.Irregular {
			err = markOwners(stagingDir(dir).files())
		}
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(u)
	case task == taskAddOwners && len(args) == 1:
		return addOwners(dir, args[0])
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
	case task == taskMove && len(args) == 1:
		return moveTree(dir, args[0])
	case task == taskSize:
		size, _ := treeSize(dir)
		fmt.Print(size)
		return nil
	case task == taskTry:
		return tryOverlay(kind, dir)
	}
	return fmt.Errorf("unknown task %q", task)
}

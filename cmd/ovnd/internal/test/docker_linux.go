package test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/internal/disk/inode"
)

// probeTimeout limits a question to the machine's docker. Without an answer, that docker stays in use.
const probeTimeout = 10 * time.Second

// linkNames are the names under which the command finds this program, unless the machine has others of these names.
var linkNames = []string{compose.DockerName, compose.ComposeName, "ovnd"}

// A machineDocker is the docker on the user's PATH.
type machineDocker struct {
	path string // empty if PATH has no docker, or only a link to this program
	// lacksCompose is set for a CLI without the Compose plugin, as Debian and Ubuntu install it.
	lacksCompose bool
	// ignoresSwarm is set for a wrapper of another engine, which does not obey DOCKER_HOST.
	ignoresSwarm bool
}

// probeDocker asks the machine's docker what it can do with the swarm.
func (r *testRun) probeDocker(ctx context.Context) (d machineDocker) {
	path, err := exec.LookPath(compose.DockerName)
	hidesAPI := r.flags.egress.Value().Enforced() && !r.flags.keepAPI
	if err != nil || hidesAPI || inode.SameFile(path, "/proc/self/exe") {
		return d
	}
	d.path = path
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	env := localswarm.WithoutVariables(os.Environ(), foreignVariables...)
	ask := func(args ...string) ([]byte, error) {
		cmd := exec.CommandContext(ctx, path, args...)
		cmd.Env, cmd.WaitDelay = slices.Concat(env, r.commandEnv()), time.Second
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a wrapper with sudo must not ask for a password
		return cmd.Output()
	}
	var probes sync.WaitGroup
	probes.Go(func() {
		_, err := ask("compose", "version")
		d.lacksCompose = err != nil && ctx.Err() == nil
	})
	engine, _ := ask("version", "--format", "{{.Server.Platform.Name}}") // then it has no answer of the swarm
	d.ignoresSwarm = !strings.Contains(string(engine), "ovnd") && ctx.Err() == nil
	probes.Wait()
	return d
}

// linkPrograms adds a directory with linkNames to the end of this process's PATH, which the command inherits. If the
// machine's docker lacks Compose, this program also goes in front of it, and passes all other commands on.
func (r *testRun) linkPrograms() error {
	const defaultPath = "/bin:/usr/bin" // of exec(3)
	last, err := r.linkDir("bin", linkNames...)
	path := cmp.Or(os.Getenv("PATH"), defaultPath) + ":" + last
	if r.machineDocker.ignoresSwarm {
		fmt.Fprintf(r.c.Err, "WARNING: %s does not use the test's swarm, although DOCKER_HOST leads there. If the command needs docker, put a link named docker to ovnd first in PATH.\n", r.machineDocker.path)
	}
	if r.machineDocker.lacksCompose {
		first, wrong := r.linkDir("compose-bin", compose.DockerName)
		path, err = first+":"+path, errors.Join(err, wrong, os.Setenv(compose.NextDockerEnv, r.machineDocker.path))
	}
	return errors.Join(err, os.Setenv("PATH", path))
}

// linkDir creates a directory of the swarm, with links to this program.
func (r *testRun) linkDir(name string, links ...string) (dir string, err error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	dir = filepath.Join(r.swarm.Dir, name)
	err = os.Mkdir(dir, 0o700)
	for _, link := range links {
		err = errors.Join(err, os.Symlink(self, filepath.Join(dir, link)))
	}
	return dir, err
}

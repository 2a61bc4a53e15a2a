package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// An engine is a stock dockerd for the test, on a host of the lab. It embeds a node for
// waiting and for running commands; ovnd does not run on that.
type engine struct {
	*node
	dir     string
	process *lab.Process
}

// engineImage is the image for an engine's containers. It contains the built-in program
// of the same name, and the agent.
const engineImage = "ovnd/whoami"

// engineScript starts dockerd as the first process of its namespaces, so that all its
// processes end with it, and hides the files of the machine's own engine.
const engineScript = `
mount -t proc proc /proc && mount -t tmpfs tmpfs /run || exit
[ ! -d /etc/docker ] || mount -t tmpfs tmpfs /etc/docker || exit
echo "$1" >/proc/sys/kernel/hostname
shift
exec dockerd "$@"`

// runtimeScript runs runc where only one group is mapped, and keeps that group for
// terminals.
const runtimeScript = `#!/bin/sh
for arg; do
	[ "$last" != --bundle ] || sed -i 's/,"gid=5"//' "$arg/config.json"
	last=$arg
done
exec runc "$@"
`

// startEngine starts an engine. If that is not possible it skips the test.
func startEngine(t *testing.T, host *lab.Host, name, addr string) *engine {
	t.Helper()
	for _, program := range []string{"docker", "dockerd", "containerd", "runc", "iptables", "nsenter"} {
		lab.Program(t, program)
	}
	if lab.User() != 0 {
		t.Skip("only root can start a Docker engine, which needs control groups")
	}
	e := &engine{node: newNode(t, host, name, addr)}
	e.dir = filepath.Dir(e.stateDir)
	for file, text := range map[string]string{"runc": runtimeScript, "daemon.json": "{}"} {
		if err := os.WriteFile(filepath.Join(e.dir, file), []byte(text), 0o700); err != nil { //nolint:gosec // a script
			t.Fatal(err)
		}
	}
	log, err := os.Create(e.log)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd := exec.Command("sh", "-c", engineScript, "sh", name,
		"--config-file", e.dir+"/daemon.json", "--data-root", e.dir+"/data", "--exec-root", e.dir+"/exec", "--pidfile", e.dir+"/pid",
		"--host", "unix://"+e.dir+"/sock", "--group", "root", "--bridge", "none", "--userland-proxy=false", "--log-level", "warn",
		"--add-runtime", "lab="+e.dir+"/runc", "--default-runtime", "lab")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS}
	e.process = host.Start(cmd)
	eventually.NoError(e.t, "the engine answers", func() error {
		select {
		case <-e.process.Done():
			e.dumpLog()
			lab.Lacking(t, "no Docker engine can be started here: dockerd ended: %v", e.process.Wait())
		default:
		}
		return succeeded(e.docker("version"))
	})
	t.Cleanup(e.stop)
	e.load()
	return e
}

// leave makes the engine leave its swarm. The agent of Docker 20.10 may not stop within the 15 s that the daemon
// waits for it. A second call then completes the leave.
func (e *engine) leave() {
	e.t.Helper()
	r := e.docker("swarm", "leave")
	if strings.Contains(r.stderr, "context deadline exceeded") {
		r = e.docker("swarm", "leave", "--force")
	}
	if r.code != 0 {
		e.t.Fatalf("docker swarm leave on %s: %+v", e.name, r)
	}
}

// stop makes the engine remove its containers and their control groups.
func (e *engine) stop() {
	_ = e.docker("swarm", "leave", "--force") // unless it has left
	if ids := strings.Fields(e.docker("ps", "-aq").stdout); len(ids) > 0 {
		_ = e.docker(append([]string{"rm", "-f"}, ids...)...) // the swarm is already removing its own
	}
	_ = e.process.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-e.process.Done():
	case <-time.After(patience):
		e.t.Error("dockerd does not end")
	}
}

func (e *engine) client(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "docker", append([]string{"-H", "unix://" + e.dir + "/sock"}, args...)...)
}

func (e *engine) docker(args ...string) result {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var stdout, stderr lockedBuffer
	cmd := e.client(ctx, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	_ = cmd.Run() // the exit code says it
	return result{stdout.String(), stderr.String(), cmd.ProcessState.ExitCode()}
}

// must runs a docker command, and ends the test on an error.
func (e *engine) must(args ...string) string {
	e.t.Helper()
	r := e.docker(args...)
	if r.code != 0 {
		e.t.Fatalf("docker %s on %s: exit %d\n%s%s", strings.Join(args, " "), e.name, r.code, r.stdout, r.stderr)
	}
	return strings.TrimRight(r.stdout, "\n")
}

// load creates the engine's image from files of this machine, since there is no
// registry.
func (e *engine) load() {
	e.t.Helper()
	agent, err := os.Executable()
	if err != nil {
		e.t.Fatal(err)
	}
	const script = `set -e
mkdir -p root/tmp
cp "$1" root/ovnd-whoami
cp "$2" root/agent
libraries=$(ldd "$1" "$2" | grep -o '/[^ ]*' | grep -v ':$' | sort -u) || true
[ -z "$libraries" ] || cp -L --parents $libraries root
tar -C root -c . | docker -H "unix://$PWD/sock" import --change 'ENTRYPOINT ["/ovnd-whoami"]' - ` + engineImage + `
rm -r root`
	cmd := exec.Command("sh", "-c", script, "sh", ovndPath, agent)
	cmd.Dir = e.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		e.t.Fatalf("an image of this machine's files: %v: %s", err, out)
	}
}

// container starts an agent in a container on a network. Docker gives itself 20 s to set up a network,
// which a busy machine can exceed: then container tries again.
func (e *engine) container(name, network string) *sandbox {
	e.t.Helper()
	start := func() *sandbox {
		return e.attend(e.client(context.Background(), "run", "-i", "--rm", "--name", name, "--network", network, "--env", agentEnv+"=1",
			"--sysctl", "net.ipv4.ping_group_range=0 0", "--entrypoint", "/agent", engineImage))
	}
	s := start()
	eventually.NoError(e.t, "container "+name+" starts or fails", func() error {
		ended := s.ended()
		out := s.out.String()
		if ended && strings.Contains(out, "context deadline exceeded") {
			_ = e.docker("rm", "-f", name) // --rm may have been quicker
			s = start()
		} else if ended || strings.Contains(out, "agent ready") {
			return nil
		}
		return fmt.Errorf("printed so far:\n%s", out)
	})
	s.waitOutput("agent ready")
	return s
}

// ingress starts an agent in the namespace from which the engine's connections to
// published ports come. It needs the kernel's balancer (IPVS), which not all machines
// have.
func (e *engine) ingress() *sandbox {
	e.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		e.t.Fatal(err)
	}
	cmd := exec.Command("nsenter", fmt.Sprintf("--net=/proc/%d/root%s/exec/netns/ingress_sbox", e.process.Pid(), e.dir), exe)
	cmd.Env = append(os.Environ(), agentEnv+"=1")
	s := e.attend(cmd)
	s.waitOutput("agent ready")
	return s
}

//go:build linux

package main

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// smallDiskEnv has the directory of the small disk, in a test that onSmallMachine runs.
const smallDiskEnv = "OVND_TEST_SMALL_DISK"

// mutant passes the fault of "make mutants" on to processes that get their own environment.
var mutant = "OVND_MUTANT=" + os.Getenv("OVND_MUTANT")

// smallMachineScript prepares the namespaces. $0 is an empty directory, and the arguments are
// the test's program and the command that runs it as an ordinary user.
const smallMachineScript = `ip link set lo up
mount -t tmpfs -o mode=755 tmpfs "$0" && cd "$0"
mkdir disk && mount -t tmpfs -o size=64m,mode=777 tmpfs disk
touch test && mount --bind "$1" test && shift
echo nobody:700000:65536 >ids && chmod 644 ids
for f in $OVND_TEST_ID_FILES; do mount --bind ids "$f"; done
"$@"` // the shell stays, and reaps orphans

// onSmallMachine runs a test again as an ordinary user, in namespaces that have only a loopback
// interface and a disk of 64 MiB. All its processes end with it.
func onSmallMachine(t *testing.T, subordinateIDs bool, test func(*testing.T, *realNode)) {
	t.Helper()
	if disk := os.Getenv(smallDiskEnv); disk != "" {
		test(t, newRealNode(t, disk))
		return
	}
	t.Parallel()
	lab.Program(t, "busybox")
	dir := shortDir(t)
	namespaces, user, idFiles := "-Urnmpf", "unshare -U --map-user=1000 --map-group=1000", ""
	if subordinateIDs {
		if _, err := exec.LookPath("newuidmap"); os.Geteuid() != 0 || err != nil {
			t.Skip("this takes root, and newuidmap (package uidmap)")
		}
		namespaces, user, idFiles = "-nmpf", "setpriv --reuid 65534 --regid 65534 --clear-groups", "/etc/subuid /etc/subgid"
	}
	disk := filepath.Join(dir, "disk")
	runAgain(t, namespaces, smallMachineScript, dir, strings.Fields(user), "HOME="+disk, "TMPDIR="+disk, smallDiskEnv+"="+disk, "OVND_TEST_ID_FILES="+idFiles)
}

// runAgain runs the test in new namespaces, by a script like smallMachineScript. The command has a prefix.
func runAgain(t *testing.T, namespaces, script, dir string, prefix []string, env ...string) {
	t.Helper()
	self, err := os.Executable()
	noError(t, err)
	args := append([]string{namespaces, "--kill-child", "--mount-proc", "sh", "-ec", script, dir, self}, prefix...)
	cmd := exec.CommandContext(t.Context(), "unshare", append(args, "./test", "-test.v", "-test.run=^"+t.Name()+"$")...)
	cmd.Env = append(env, "PATH=/usr/sbin:/usr/bin:/sbin:/bin", tier.Env+"="+os.Getenv(tier.Env), mutant)
	runtime.LockOSThread() // Pdeathsig is sent when this thread ends
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Errorf("error %v", err)
	}
	t.Logf("%s", out)
}

// A realNode is a node in a process of the test's program.
type realNode struct {
	t           *testing.T
	disk, state string
	addr        string
	user        *syscall.Credential // nil: the test's
	log         *os.File            // in memory, so that it works on a full disk
	process     *exec.Cmd
	ended       chan struct{}
}

func newRealNode(t *testing.T, disk string) *realNode { return newRealNodeOf(t, disk, nil) }

func newRealNodeOf(t *testing.T, disk string, user *syscall.Credential) *realNode {
	fd, err := unix.MemfdCreate("log", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	n := &realNode{t: t, disk: disk, state: filepath.Join(disk, "state"), addr: "127.0.0.2", user: user, log: os.NewFile(uintptr(fd), "log")}
	t.Cleanup(func() {
		if text, _ := io.ReadAll(io.NewSectionReader(n.log, 0, 1<<30)); t.Failed() || bytes.Contains(text, []byte("panic: ")) {
			t.Errorf("the node's log ends with:\n%s", text[max(0, len(text)-4000):])
		}
	})
	n.start()
	return n
}

// start starts the node, and waits until it answers.
func (n *realNode) start() {
	n.t.Helper()
	process, ended := exec.Command("/proc/self/exe", "--state-dir", n.state, "up", "--foreground", "--advertise-addr", n.addr), make(chan struct{})
	process.Args[0], process.Stdout, process.Stderr = "ovnd-node", n.log, n.log
	process.SysProcAttr = &syscall.SysProcAttr{Credential: n.user}
	if err := process.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.process, n.ended = process, ended
	go func() {
		_ = process.Wait() // the log says why
		close(ended)
	}()
	eventually.True(n.t, "the node answers", func() bool {
		select {
		case <-ended:
			n.t.Fatal("the node does not start")
		default:
		}
		return n.run(nil, "node", "ls").code == 0
	})
}

// end sends a signal to the node, and waits for its end.
func (n *realNode) end(signal syscall.Signal) {
	_ = n.process.Process.Signal(signal) // it may have ended
	<-n.ended
}

// run runs a command. Any goroutine may call it.
func (n *realNode) run(input io.Reader, args ...string) result {
	if input == nil {
		input = strings.NewReader("")
	}
	var out, errs bytes.Buffer
	code := program(newRootCommand).execute(n.t.Context(), &cli.CLI{In: input, Out: &out, Err: &errs}, append([]string{"--state-dir", n.state}, args...))
	return result{out.String(), errs.String(), code}
}

// must runs a command that has to succeed, and returns its output.
func (n *realNode) must(args ...string) string {
	n.t.Helper()
	r := n.run(nil, args...)
	if r.code != 0 {
		n.t.Fatalf("ovnd %s: %+v", strings.Join(args, " "), r)
	}
	return strings.TrimSpace(r.out)
}

// fillDisk leaves some bytes of the disk free.
func (n *realNode) fillDisk(free int64) {
	n.t.Helper()
	f, err := os.OpenFile(filepath.Join(n.disk, "filler"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer f.Close()
	for block := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(block)
	}
	size, seekErr := f.Seek(0, io.SeekEnd)
	if !errors.Is(err, syscall.ENOSPC) || seekErr != nil || f.Truncate(size-free) != nil {
		n.t.Fatal("fill the disk:", err, seekErr)
	}
}

func (n *realNode) freeDisk() { _ = os.Remove(filepath.Join(n.disk, "filler")) }

// files returns the names of the node's images, containers, volumes and logs on the disk.
func (n *realNode) files() (names []string) {
	for _, pattern := range []string{"images/*", "images/*/*", "images/blobs/*/*", "images/recipes/*/*", "containers/*", "stored/*", "volumes/*", "*/logs/*"} {
		found, _ := fs.Glob(os.DirFS(n.state), pattern) // the pattern is valid
		names = append(names, found...)
	}
	return names
}

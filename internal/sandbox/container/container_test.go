package container_test

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
)

const initName = "container-test-init"

// testContainer is the configuration of the test's shim process.
type testContainer struct {
	Root     container.Root
	User     string
	Args     []string
	Exec     []string // runs beside Args, as ExecUser
	ExecUser string
	Env      []string
	Add      []string
	IDs      *container.IDs
	// HostNetwork leaves the container in the machine's network.
	HostNetwork bool
	// OwnNetwork gives it a network in which its capabilities count.
	OwnNetwork bool
	Init       bool
	// Open is a directory of the machine that the shim has open, as descriptor 3.
	Open string
	// Upgraded removes the file of the running program, like an upgrade.
	Upgraded bool
}

// TestMain runs the shim process of a container, or a replacement for gosu, if this
// program is started as one of them.
func TestMain(m *testing.M) {
	container.MaybeStandIn()
	sandbox.MaybeInit()
	if os.Args[0] == initName {
		code, err := contain(os.Stdin)
		if err != nil {
			fmt.Fprintln(os.Stderr, "init:", err)
			code = 125
		}
		os.Exit(code)
	}
	// As in a node: make and perf leave descriptors open, which no shim inherits.
	_ = unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC) // since Linux 5.11
	os.Exit(m.Run())
}

func contain(f *os.File) (code int, err error) {
	runtime.LockOSThread()
	var c testContainer
	if err := gob.NewDecoder(f).Decode(&c); err != nil {
		return 0, err
	}
	confinement, err := confine.Docker(c.Add, nil)
	if err != nil {
		return 0, err
	}
	confinement.Init = c.Init
	if slices.Contains(c.Add, "ALL") {
		confinement = confine.WithoutProfile(confinement)
		confinement.MaskedPaths, confinement.ReadonlyPaths = nil, nil
	}
	mount := c.Root.Mount
	if c.OwnNetwork {
		mount = func() error { return container.EnterNewNetwork(c.IDs, c.Root.Mount) }
	}
	keyring, kerr := unix.KeyctlGetKeyringID(unix.KEY_SPEC_SESSION_KEYRING, true)
	if err := errors.Join(mount(), container.HideTUN()); err != nil {
		return 0, err
	}
	if own, err := unix.KeyctlGetKeyringID(unix.KEY_SPEC_SESSION_KEYRING, false); kerr == nil && (err != nil || own == keyring) {
		return 0, errors.Join(errors.New("the container has the session keyring of the machine's user"), err)
	}
	id, err := container.LookupUser(c.User)
	if err != nil {
		return 0, err
	}
	if c.IDs != nil {
		namespace, err := c.IDs.CommandNamespace()
		if err != nil {
			return 0, err
		}
		id.Namespace = int(namespace.Fd())
	}
	if err := os.Setenv("PATH", "/usr/local/bin:/usr/bin"); err != nil { // the image's, not the machine's
		return 0, err
	}
	start := func(id container.Identity, args []string) (*container.Command, error) {
		path, err := exec.LookPath(args[0])
		if err != nil {
			return nil, err
		}
		return confinement.StartFirst(id, nil, path, args, &syscall.ProcAttr{Dir: c.Root.WorkDir, Env: c.Env, Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{}})
	}
	first, err := start(id, c.Args)
	if err != nil {
		return 0, err
	}
	pid := first.PID
	if len(c.Exec) > 0 {
		beside, err := container.LookupUser(c.ExecUser)
		if err != nil {
			return 0, err
		}
		beside.Namespace, beside.Beside = id.Namespace, first
		second, err := start(beside, c.Exec)
		if err != nil {
			return 0, err
		}
		pid = second.PID
	}
	for {
		var status unix.WaitStatus
		got, err := unix.Wait4(-1, &status, 0, nil)
		if err != nil {
			return 0, err
		}
		if got == pid && !status.Stopped() {
			return status.ExitStatus(), nil
		}
	}
}

// run runs a command in a container and returns its output.
func run(t *testing.T, c testContainer) (string, int) {
	t.Helper()
	var config, out bytes.Buffer
	if err := gob.NewEncoder(&config).Encode(c); err != nil {
		t.Fatal(err)
	}
	uid, gid := os.Geteuid(), os.Getegid()
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: []string{initName}, Stdin: &config, Stdout: &out, Stderr: &out, SysProcAttr: &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 1000, HostID: uid, Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 1000, HostID: gid, Size: 1}},
		AmbientCaps: container.MountCapabilities,
	}}
	if c.HostNetwork {
		cmd.SysProcAttr.Cloneflags &^= unix.CLONE_NEWNET
	}
	if c.Open != "" {
		open, err := os.Open(c.Open)
		if err != nil {
			t.Fatal(err)
		}
		defer open.Close()
		cmd.ExtraFiles = []*os.File{open}
	}
	if c.Upgraded {
		cmd.Path = filepath.Join(t.TempDir(), "old")
		copyFile(t, "/proc/self/exe", cmd.Path)
		cmd.Stdin = io.MultiReader(&remover{cmd.Path}, &config) // the program waits for its configuration
	}
	err := c.IDs.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	_ = os.Chmod(filepath.Join(c.Root.Dir, "work/work"), 0o700) // belongs to the overlay, and nobody may enter it
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	}
	return out.String(), cmd.ProcessState.ExitCode()
}

// A remover removes a file when it is read, and returns no data.
type remover struct{ path string }

func (r *remover) Read([]byte) (int, error) {
	if err := os.Remove(r.path); err != nil {
		return 0, err
	}
	return 0, io.EOF
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	b, err := os.ReadFile(from)
	if err != nil {
		t.Fatal(err)
	}
	write(t, to, string(b), 0o755)
}

// rootOf creates a layer with programs of the machine and their libraries.
func rootOf(t *testing.T, programs ...string) string {
	t.Helper()
	dir := t.TempDir()
	library := regexp.MustCompile(`/\S+`)
	for _, p := range programs {
		path := lab.Program(t, p)
		files := map[string]string{"/usr/bin/" + p: path} // wherever this machine's PATH has it
		out, _ := exec.Command("ldd", path).Output()      // a static program has none
		for _, f := range library.FindAllString(string(out), -1) {
			files[f] = f
		}
		for to, from := range files {
			b, err := os.ReadFile(from)
			if err != nil {
				t.Fatal(err)
			}
			write(t, filepath.Join(dir, to), string(b), 0o755)
		}
	}
	write(t, filepath.Join(dir, "etc/passwd"), "root:x:0:0::/root:/bin/sh\nredis:x:999:998::/data:/bin/sh\n", 0o644)
	write(t, filepath.Join(dir, "etc/group"), "root:x:0:\nredis:x:998:\n", 0o644)
	return dir
}

func write(t *testing.T, path, text string, mode fs.FileMode) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), mode)); err != nil {
		t.Fatal(err)
	}
}

func TestContainer(t *testing.T) {
	base := rootOf(t, "sh", "id", "cat", "ls", "chown", "mknod", "mount", "touch", "readlink", "stat", "head")
	write(t, filepath.Join(base, "usr/local/bin/gosu"), "replaced", 0o755)
	if err := os.Symlink("/nowhere/resolv.conf", filepath.Join(base, "etc/resolv.conf")); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/run", filepath.Join(base, "link")); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Mkdir(filepath.Join(base, "spool"), 0o700), os.Chmod(filepath.Join(base, "spool"), 0o751)); err != nil {
		t.Fatal(err)
	}
	top := t.TempDir()
	write(t, filepath.Join(top, "etc/issue"), "of the top layer", 0o644)
	volume, fresh := t.TempDir(), t.TempDir()
	write(t, filepath.Join(base, "srv/site/index.html"), "of the image", 0o640)
	if err := unix.Mkfifo(filepath.Join(base, "srv/site/pipe"), 0o600); err != nil {
		t.Fatal(err)
	}
	start := func(user, script string) (string, int) {
		t.Helper()
		return run(t, testContainer{User: user, Args: []string{"sh", "-c", script}, Env: []string{"A=b"}, Root: container.Root{
			Layers: []string{top, base}, Dir: t.TempDir(),
			Files: []container.File{
				{Path: "/etc/resolv.conf", Data: []byte("nameserver 127.0.0.11\n"), Mode: 0o644},
				{Path: "/run/secrets/key", Data: []byte("secret"), Mode: 0o400},
				{Path: "/script", Data: []byte("#!/usr/bin/sh\necho run\n"), Mode: 0o755},
			},
			Mounts: []container.Mount{{Source: volume, Target: "/link/data"}, {Source: volume, Target: "/fixed", ReadOnly: true}, {Target: "/scratch"}, {Target: "/spool", Options: "size=64k"}, {Source: fresh, Target: "/srv/site", CopyUp: true}},
		}})
	}
	for _, c := range []struct{ name, user, script, want string }{
		{"root", "", "id -u; echo $HOME $A $PATH", "0\n/root b " + "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" + "\n"},
		{"user of the image", "redis", "id -u; id -g; id -un; echo $HOME", "999\n998\nredis\n/data\n"},
		{"number without a name", "4711:12", "id -u; id -g", "4711\n12\n"},
		{"layers", "", "cat /etc/issue", "of the top layer"},
		{"owners", "", "touch /f && chown redis:redis /f && mknod /d c 1 3 && echo ok", "ok\n"},
		{"gosu", "", `gosu redis sh -c 'id -u; id -g; echo $HOME "$1"' sh "a b"`, "999\n998\n/data a b\n"},
		{"gosu in an entrypoint", "", `exec gosu redis id -un`, "redis\n"},
		{"files", "", "cat /etc/resolv.conf /run/secrets/key", "nameserver 127.0.0.11\nsecret"},
		{"a script among the files", "", "/script", "run\n"},
		{"growing files", "", "head -c 3000000 /dev/zero 2>/dev/null >/etc/resolv.conf || echo full", "full\n"},
		{"permissions of a tmpfs", "", "stat -c %a /scratch /spool", "1777\n751\n"},
		{"volumes by links", "redis", "echo written >/run/data/here; cat /fixed/here", "written\n"},
		{"read-only volume", "", "echo x 2>/dev/null >/fixed/x || echo refused", "refused\n"},
		{"new volume", "", "cat /srv/site/index.html", "of the image"},
		{"named pipe in a new volume", "", "stat -c '%F %a' /srv/site/pipe", "fifo 600\n"},
		{"devices", "", "echo x >/dev/null; ls /dev/net 2>/dev/null; readlink /dev/stdin", "/proc/self/fd/0\n"},
		{"a terminal", "redis", "exec 3<>/dev/ptmx && echo opened", "opened\n"},
		{"mounting", "", "mount -t tmpfs x /etc 2>/dev/null || echo refused", "refused\n"},
		{"the machine's settings", "", "while read source path kind options rest; do [ $path != /proc/sys ] || echo ${options%%,*}; done </proc/mounts; cat /proc/keys", "ro\n"},
		{"the machine's files", "", "ls -d /boot /home /proc/1/root/home 2>/dev/null; echo end", "end\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if out, code := start(c.user, c.script); out != c.want || code != 0 {
				t.Errorf("exit %d: %q, want %q", code, out, c.want)
			}
		})
	}
	if _, code := start("", "exit 7"); code != 7 {
		t.Errorf("exit status %d, want 7", code)
	}
	if out, code := start("nobody-here", "true"); code != 125 || !strings.Contains(out, "nobody-here") {
		t.Errorf("a user that the image lacks: %d, %s", code, out)
	}
}

// TestProcessOne: the command is the first process of its container, alone there, and
// programs that are executed beside it see it as debuggers do.
func TestProcessOne(t *testing.T) {
	base := rootOf(t, "sh", "cat", "ls", "readlink", "sleep", "id")
	write(t, filepath.Join(base, "etc/group"), "root:x:0:\nredis:x:998:\nmedia:x:2000:redis\n", 0o644)
	uptime := filepath.Join(t.TempDir(), "uptime")
	write(t, uptime, "mine\n", 0o644)
	sees := `cd /proc; echo [0-9]*; readlink 1/cwd; readlink 1/exe; ls 1/root/etc; cat 1/environ`
	for _, c := range []struct {
		name, want string
		container  testContainer
	}{
		{"alone", "1\n", testContainer{Args: []string{"sh", "-c", "cd /proc; echo [0-9]*"}}},
		{"with a mount in it", "mine\n", testContainer{Args: []string{"cat", "/proc/uptime"}, Root: container.Root{Mounts: []container.Mount{{Source: uptime, Target: "/proc/uptime"}}}}},
		{"masked", "refused\n", testContainer{Args: []string{"sh", "-c", "cat /proc/keys; echo x 2>/dev/null >/proc/sys/vm/overcommit_memory || echo refused"}}},
		{"behind an init", "orphan\n2\n", testContainer{Init: true, Args: []string{"sh", "-c", "(sleep 0.1; echo orphan) & sh -c 'sleep 0.2 & ' ; wait; echo $$; while read a b; do [ \"$a $b\" = 'State: Z (zombie)' ] && echo zombie; done </proc/1/status; true"}}},
		{"in groups of the image", "998 2000\n", testContainer{User: "redis", Args: []string{"sh", "-c", "id -G"}}},
		{"beside", "1 2\n/\n/usr/bin/sleep\ngroup\npasswd\nA=b\x00", testContainer{Args: []string{"sleep", "100"}, Exec: []string{"sh", "-c", sees}}},
		{"as another user", "1 2\n999\n", testContainer{Args: []string{"sleep", "100"}, ExecUser: "redis", Exec: []string{"sh", "-c", "cd /proc; echo [0-9]*; while read a b c; do [ $a = Uid: ] && echo $b; done </proc/self/status; true"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.container.Env, c.container.Root = []string{"A=b", "HOME=/", "PATH=/usr/bin:/bin"}, container.Root{Layers: []string{base}, Dir: t.TempDir(), Mounts: c.container.Root.Mounts}
			if out, code := run(t, c.container); !strings.HasPrefix(out, c.want) || code != 0 {
				t.Errorf("exit %d: %q, want %q", code, out, c.want)
			}
		})
	}
}

// TestPipeForUsers: a program of the container cannot block the shim by a named pipe in
// place of a table that the shim reads.
func TestPipeForUsers(t *testing.T) {
	base := rootOf(t, "sh")
	for _, name := range []string{"etc/passwd", "etc/group"} {
		path := filepath.Join(base, name)
		if err := errors.Join(os.Remove(path), unix.Mkfifo(path, 0o666)); err != nil {
			t.Fatal(err)
		}
	}
	if out, code := run(t, testContainer{Args: []string{"sh", "-c", "echo runs"}, Root: container.Root{Layers: []string{base}, Dir: t.TempDir()}}); out != "runs\n" || code != 0 {
		t.Errorf("exit %d: %q", code, out)
	}
}

// TestUpgradedProgram starts a container after the file of the running program was
// replaced.
func TestUpgradedProgram(t *testing.T) {
	base := rootOf(t, "sh", "id")
	write(t, filepath.Join(base, "usr/local/bin/gosu"), "replaced", 0o755)
	out, code := run(t, testContainer{Upgraded: true, Args: []string{"/usr/local/bin/gosu", "redis", "id", "-un"}, Root: container.Root{
		Layers: []string{base}, Dir: filepath.Join(t.TempDir(), "not/made/yet"),
	}})
	if out != "redis\n" || code != 0 {
		t.Errorf("exit %d: %q", code, out)
	}
}

// TestNoLayers runs a program of a mount, in an image without files.
func TestNoLayers(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(rootOf(t, "cat"), "*"))
	if err != nil {
		t.Fatal(err)
	}
	root := container.Root{Dir: t.TempDir()}
	for _, f := range files {
		root.Mounts = append(root.Mounts, container.Mount{Source: f, Target: "/" + filepath.Base(f)})
	}
	if out, code := run(t, testContainer{Args: []string{"cat", "/etc/group"}, Root: root}); code != 0 || !strings.HasPrefix(out, "root:") {
		t.Errorf("exit %d: %q", code, out)
	}
}

// TestCopiedLayers: a container without an overlay has the same files as one with an
// overlay.
func TestCopiedLayers(t *testing.T) {
	low, high := rootOf(t, "sh", "cat", "ls", "stat"), t.TempDir()
	for _, name := range []string{"gone/a", "whole/a", "whole/b", "kept/a", "kind/a", "one"} {
		write(t, filepath.Join(low, name), "low "+name+"\n", 0o644)
	}
	for _, name := range []string{"gone/.wh.a", ".wh.whole", "kept/b", "kind"} {
		write(t, filepath.Join(high, name), "high "+name+"\n", 0o640)
	}
	write(t, filepath.Join(high, "new/.wh..wh..opq"), "", 0o644)
	write(t, filepath.Join(low, "new/a"), "", 0o644)
	write(t, filepath.Join(high, "new/b"), "", 0o644)
	if err := errors.Join(os.Link(filepath.Join(low, "one"), filepath.Join(low, "two")), os.Symlink("one", filepath.Join(low, "three")), os.Chmod(filepath.Join(low, "kept"), 0o555)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Chmod(filepath.Join(low, "kept"), 0o755) })
	root := container.Root{Layers: []string{high, low}, Dir: t.TempDir(), Copy: true}
	out, code := run(t, testContainer{Args: []string{"sh", "-c", "ls -d /whole 2>/dev/null; ls /gone /kept /new; cat /kind /three; stat -c '%h %a' /two /kind /kept; echo x >/one; cat /two"}, Root: root})
	want := "/gone:\n\n/kept:\na\nb\n\n/new:\nb\nhigh kind\nlow one\n2 644\n1 640\n2 755\nx\n"
	if out != want || code != 0 {
		t.Errorf("exit %d: %q, want %q", code, out, want)
	}
	if out, code := run(t, testContainer{Args: []string{"cat", "/one"}, Root: root}); out != "x\n" || code != 0 {
		t.Errorf("restarted: exit %d, %q, want what it has written", code, out)
	}
	if b, err := os.ReadFile(filepath.Join(low, "one")); err != nil || string(b) != "low one\n" {
		t.Errorf("the layer has now %q, %v", b, err)
	}
}

// TestPrivateDirs mounts a directory above private ones through a symbolic link.
func TestPrivateDirs(t *testing.T) {
	outer, base := t.TempDir(), rootOf(t, "sh", "cat", "ls")
	write(t, filepath.Join(outer, "a/open"), "open\n", 0o644)
	write(t, filepath.Join(outer, "a/state/run/socket"), "", 0o644)
	write(t, filepath.Join(outer, "a/state/key"), "key", 0o644)
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(outer, link); err != nil {
		t.Fatal(err)
	}
	out, code := run(t, testContainer{Args: []string{"sh", "-c", "cat /m/a/open; ls -A /m/a/state; cat /m/a/state/key 2>/dev/null || echo hidden"}, Root: container.Root{
		Layers: []string{base}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: link, Target: "/m"}},
		Private: []string{filepath.Join(outer, "a/state/run"), filepath.Join(outer, "a/state")},
	}})
	if out != "open\nhidden\n" || code != 0 {
		t.Errorf("exit %d: %q", code, out)
	}
}

// TestPrivileged: a privileged container may mount file systems, as image builders do, but
// reaches no more of the machine's files.
func TestPrivileged(t *testing.T) {
	outer := t.TempDir()
	write(t, filepath.Join(outer, "state/key"), "secret", 0o644)
	base := rootOf(t, "sh", "cat", "ls", "mount", "umount", "mkdir")
	for _, c := range []struct{ name, script, want string }{
		{"a file system in memory", "mkdir /m && mount -t tmpfs x /m && echo a >/m/f && cat /m/f", "a\n"},
		{"a directory", "mkdir /m && mount --rbind /etc /m && cat /m/group", "root:x:0:\nredis:x:998:\n"},
		{"layers", "mkdir /m /l && mount -t tmpfs x /m && mkdir /m/u /m/w && mount -t overlay -o userxattr,lowerdir=/etc,upperdir=/m/u,workdir=/m/w x /l && echo a >/l/f && cat /m/u/f", "a\n"},
		{"cgroups", "ls /sys/fs/cgroup/ >/out && [ -s /out ] && echo some", "some\n"},
		{"what is hidden", "umount /v/state 2>/dev/null || mount --bind /v /etc 2>/dev/null; ls /v/state /etc/state 2>/dev/null; echo end", "/v/state:\nend\n"},
		{"what is read-only", "mount -o remount,bind,rw /fixed 2>/dev/null; echo x 2>/dev/null >/fixed/x || echo refused", "refused\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			out, code := run(t, testContainer{Args: []string{"sh", "-c", c.script}, Add: []string{"ALL"}, Root: container.Root{
				Layers: []string{base}, Dir: t.TempDir(), Private: []string{filepath.Join(outer, "state")},
				Mounts: []container.Mount{{Source: outer, Target: "/v"}, {Source: t.TempDir(), Target: "/fixed", ReadOnly: true}},
			}})
			if out != c.want || code != 0 {
				t.Errorf("exit %d: %q, want %q", code, out, c.want)
			}
		})
	}
}

// TestFilesBelowMounts: the files of a container's root do not change those of the machine.
func TestFilesBelowMounts(t *testing.T) {
	outer := t.TempDir()
	write(t, filepath.Join(outer, "hosts"), "the machine's\n", 0o644)
	write(t, filepath.Join(outer, "apt/apt.conf.d/own"), "", 0o644)
	for _, readOnly := range []bool{false, true} {
		out, code := run(t, testContainer{Args: []string{"sh", "-c", "cat /etc/hosts"}, Root: container.Root{
			Layers: []string{rootOf(t, "sh", "cat")}, Dir: t.TempDir(),
			Files:  []container.File{{Path: "/etc/hosts", Data: []byte("the container's\n"), Mode: 0o644}},
			Mounts: []container.Mount{{Source: outer, Target: "/etc", ReadOnly: readOnly}},
		}})
		if out != "the container's\n" || code != 0 {
			t.Errorf("read-only %v: exit %d: %q", readOnly, code, out)
		}
	}
	if b, err := os.ReadFile(filepath.Join(outer, "hosts")); err != nil || string(b) != "the machine's\n" {
		t.Errorf("the machine's file has %q, %v", b, err)
	}
	if entries, err := os.ReadDir(filepath.Join(outer, "apt/apt.conf.d")); err != nil || len(entries) != 1 {
		t.Errorf("new files on the machine: %v, %v", entries, err)
	}
}

// TestPathsToOpenFiles: no path that an image or a client supplies leads to a directory of the
// machine that the shim has open.
func TestPathsToOpenFiles(t *testing.T) {
	const open = "/proc/self/fd/3"
	for name, change := range map[string]func(layer string, r *container.Root){
		"working directory":           func(_ string, r *container.Root) { r.WorkDir = open },
		"new working directory":       func(_ string, r *container.Root) { r.WorkDir = open + "/new" },
		"working directory by a link": func(_ string, r *container.Root) { r.WorkDir = "/link" },
		"volume": func(_ string, r *container.Root) {
			r.Mounts = []container.Mount{{Source: t.TempDir(), Target: open, CopyUp: true}}
		},
		"tmpfs": func(_ string, r *container.Root) { r.Mounts = []container.Mount{{Target: "/link/new"}} },
		"socket": func(_ string, r *container.Root) {
			r.Mounts = []container.Mount{{Source: t.TempDir(), Entry: "x", Target: "/link/new"}}
		},
		"secret":                func(_ string, r *container.Root) { r.Files = []container.File{{Path: "/link/new"}} },
		"marker of a container": func(layer string, _ *container.Root) { symlink(t, open+"/new", filepath.Join(layer, ".dockerenv")) },
		"configuration of apt": func(layer string, _ *container.Root) {
			write(t, filepath.Join(layer, "etc/apt/apt.conf.d/x"), "", 0o644)
			symlink(t, open+"/new", filepath.Join(layer, "etc/apt/apt.conf.d/90one-user"))
		},
		"dev": func(layer string, _ *container.Root) { symlink(t, t.TempDir(), filepath.Join(layer, "dev")) },
	} {
		t.Run(name, func(t *testing.T) {
			layer, machine := t.TempDir(), t.TempDir()
			symlink(t, open, filepath.Join(layer, "link"))
			root := container.Root{Layers: []string{layer, rootOf(t, "sh")}, Dir: t.TempDir()}
			change(layer, &root)
			out, code := run(t, testContainer{Args: []string{"sh", "-c", "echo started; cd /link"}, Open: machine, Root: root})
			if code != 125 || strings.Contains(out, "started") {
				t.Errorf("exit %d: %q", code, out)
			}
			if entries, err := os.ReadDir(machine); err != nil || len(entries) > 0 {
				t.Errorf("new files on the machine: %v, %v", entries, err)
			}
		})
	}
}

// TestMachineDevices mounts the machine's /dev in a container. ovnd creates nothing in it,
// neither for the link to a socket, nor for a mount below /proc, nor for the replacement of gosu.
func TestMachineDevices(t *testing.T) {
	own := t.TempDir() // shows a fault also to a user who may not write to /dev
	write(t, filepath.Join(own, "null"), "", 0o666)
	write(t, filepath.Join(own, "shm/file"), "", 0o666)
	for name, dev := range map[string]string{"the test's": own, "the machine's": "/dev"} {
		t.Run(name, func(t *testing.T) {
			shared, base := t.TempDir(), rootOf(t, "sh", "cat", "ls", "id")
			write(t, filepath.Join(shared, "socket"), "reached ", 0o644)
			write(t, filepath.Join(shared, "uptime"), "mounted ", 0o644)
			write(t, filepath.Join(base, "usr/local/bin/gosu"), "replaced", 0o755)
			c := testContainer{Args: []string{"sh", "-c", "cat /etc/hosts /run/socket /proc/uptime; gosu redis id -u; ls -d /dev/shm"}, Root: container.Root{
				Layers: []string{base}, Dir: t.TempDir(), Files: []container.File{{Path: "/etc/hosts", Data: []byte("names "), Mode: 0o644}},
				Mounts: []container.Mount{
					{Source: dev, Target: "/dev"},
					{Source: shared, Target: "/run/socket", Entry: "socket"},
					{Source: filepath.Join(shared, "uptime"), Target: "/proc/uptime"},
				},
			}}
			before := hiddenEntries(t, dev)
			for start := range 2 {
				if out, code := run(t, c); out != "names reached mounted 999\n/dev/shm\n" {
					t.Errorf("start %d: exit %d: %q", start, code, out)
				}
				if after := hiddenEntries(t, dev); !slices.Equal(after, before) {
					t.Fatalf("%s had %q, and now has %q", dev, before, after)
				}
			}
		})
	}
}

// hiddenEntries returns the names in dir that start with a dot, as ovnd's do. Devices come
// and go at any time.
func hiddenEntries(t *testing.T, dir string) []string {
	t.Helper()
	names, err := fs.Glob(os.DirFS(dir), ".*")
	if err != nil {
		t.Fatal(err)
	}
	return names
}

func symlink(t *testing.T, to, path string) {
	t.Helper()
	if err := os.Symlink(to, path); err != nil {
		t.Fatal(err)
	}
}

// TestMountOfOtherKind mounts a directory, as which a missing file is created, on a file.
func TestMountOfOtherKind(t *testing.T) {
	out, code := run(t, testContainer{Args: []string{"sh"}, Root: container.Root{
		Layers: []string{rootOf(t, "sh")}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: t.TempDir(), Target: "/etc/passwd"}},
	}})
	if code != 125 || !strings.Contains(out, "a directory onto a file") {
		t.Errorf("exit %d: %q", code, out)
	}
}

// TestHostNetwork: a container in the machine's network sees the machine's devices.
func TestHostNetwork(t *testing.T) {
	out, code := run(t, testContainer{HostNetwork: true, Args: []string{"sh", "-c", "ls -d /sys/class/net/lo; echo x 2>/dev/null >/sys/class/net/lo/ifalias || echo refused"}, Root: container.Root{
		Layers: []string{rootOf(t, "sh", "ls")}, Dir: t.TempDir(),
	}})
	if out != "/sys/class/net/lo\nrefused\n" || code != 0 {
		t.Errorf("exit %d: %q", code, out)
	}
}

func TestReadOnlyRoot(t *testing.T) {
	out, _ := run(t, testContainer{Args: []string{"sh", "-c", "echo x 2>/dev/null >/x || echo refused; echo y >/tmp/y && echo written"}, Root: container.Root{
		Layers: []string{rootOf(t, "sh")}, Dir: t.TempDir(), ReadOnly: true, Mounts: []container.Mount{{Target: "/tmp"}},
		Files: []container.File{{Path: "/x", Mode: 0o644}},
	}})
	if out != "refused\nwritten\n" {
		t.Errorf("%q", out)
	}
}

// An image needs no C library, however this program was built: `make race` builds it with cgo.
func TestImageWithoutCLibrary(t *testing.T) {
	busybox, err := os.ReadFile("/bin/busybox")
	if err != nil || bytes.Contains(busybox, []byte("/ld-linux")) {
		t.Skip("no static busybox on this machine (Debian: busybox-static)")
	}
	base := rootOf(t)
	write(t, filepath.Join(base, "bin/busybox"), string(busybox), 0o755)
	for _, program := range []string{"usr/local/bin/gosu", "sbin/su-exec", "usr/bin/setpriv"} {
		write(t, filepath.Join(base, program), "replaced", 0o755)
	}
	for _, upgraded := range []bool{false, true} {
		out, code := run(t, testContainer{
			Root: container.Root{Layers: []string{base}, Dir: t.TempDir()}, Upgraded: upgraded,
			Args: []string{"/bin/busybox", "sh", "-c", "gosu redis busybox id -u; su-exec 5:6 busybox id -g; exec /usr/bin/setpriv --reuid 7 busybox id -u"},
		})
		if out != "999\n6\n7\n" || code != 0 {
			t.Errorf("exit %d: %s", code, out)
		}
	}
}

// Only the part of a volume that is mounted has to be empty to get the image's files.
func TestCopyUpToSubpath(t *testing.T) {
	base, volume := rootOf(t, "sh", "cat"), t.TempDir()
	write(t, filepath.Join(base, "site/index.html"), "of the image", 0o644)
	write(t, filepath.Join(volume, "other"), "", 0o644)
	if err := os.Mkdir(filepath.Join(volume, "part"), 0o755); err != nil {
		t.Fatal(err)
	}
	out, code := run(t, testContainer{Args: []string{"cat", "/site/index.html"}, Root: container.Root{
		Layers: []string{base}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: volume, Subpath: "part", Target: "/site", CopyUp: true}},
	}})
	if _, err := os.Stat(filepath.Join(volume, "part/index.html")); out != "of the image" || err != nil {
		t.Errorf("exit %d: %q, %v", code, out, err)
	}
}

// A copy that a kill or a full disk has interrupted is completed by the next container.
func TestCopyUpAfterInterruption(t *testing.T) {
	base, volume := rootOf(t, "sh", "cat", "ls"), t.TempDir()
	write(t, filepath.Join(base, "site/a/index.html"), "complete", 0o644)
	write(t, filepath.Join(volume, "a/index.html"), "comp", 0o600)
	write(t, filepath.Join(volume, ".ovnd-copying"), "", 0o600)
	out, code := run(t, testContainer{Args: []string{"sh", "-c", "ls -A /site; cat /site/a/index.html"}, Root: container.Root{
		Layers: []string{base}, Dir: t.TempDir(), Mounts: []container.Mount{{Source: volume, Target: "/site", CopyUp: true}},
	}})
	if out != "a\ncomplete" {
		t.Errorf("exit %d: %q", code, out)
	}
}

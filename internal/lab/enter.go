package lab

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// insideEnv marks a process that Enter has moved into the lab. Its value is the ID of the
// user outside. Children inherit it, since they run in the lab too.
const insideEnv = "OVND_LAB"

// rootEnv makes the lab keep the rights of the machine's root. Only root can use it.
const rootEnv = "OVND_LAB_ROOT"

// AsRoot reports whether the lab has no user namespace, because OVND_LAB_ROOT is set. Its root is
// then the machine's, with all user IDs. /run is empty and changes to /var/lib stay in the lab,
// because root's programs have their default directories there.
func AsRoot() bool { return os.Getenv(rootEnv) != "" }

// Main runs the tests of m, a *testing.M, inside the lab and exits with their result. It
// is the whole body of a TestMain. It waits for tests that need the machine to themselves; see
// [Shared].
func Main(m interface{ Run() int }) {
	Enter()
	Shared()
	os.Exit(m.Run()) // which also releases the lock
}

// Enter moves the program into the lab: user, network and mount namespaces of its own, in
// which it is root. Outside, it starts the same program again in new namespaces, with the
// same arguments and descriptors 0 to 2, forwards signals to it and exits with its exit
// status. Inside, it returns.
//
// If the machine does not allow this, Enter prints what to change and exits with status
// 1: a lab that cannot be built fails the tests instead of skipping them.
func Enter() {
	var err error
	if os.Getenv(insideEnv) != "" {
		if err = prepare(); err == nil {
			return
		}
	} else {
		var code int
		if code, err = reexec(); err == nil {
			os.Exit(code)
		}
	}
	fmt.Fprintln(os.Stderr, "lab:", err)
	os.Exit(1)
}

// User returns the ID of the user who runs this program, as it is outside of the lab.
func User() int {
	if uid, err := strconv.Atoi(os.Getenv(insideEnv)); err == nil {
		return uid
	}
	return os.Getuid()
}

// reexec runs this program in new namespaces and returns its exit status.
func reexec() (int, error) {
	// Pdeathsig is sent when the thread that forked ends.
	runtime.LockOSThread()
	cmd := &exec.Cmd{
		Path:   "/proc/self/exe",
		Args:   os.Args,
		Env:    append(os.Environ(), insideEnv+"="+strconv.Itoa(os.Getuid())),
		Stdin:  os.Stdin,
		Stdout: os.Stdout,
		Stderr: os.Stderr,
		SysProcAttr: &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS,
			UidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}},
			Pdeathsig:   syscall.SIGKILL,
		},
	}
	if AsRoot() {
		if os.Geteuid() != 0 {
			return 0, fmt.Errorf("%s is set: run this as root, or unset it", rootEnv)
		}
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	}
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGHUP)
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("no unprivileged user namespaces here (%w): check that sysctl user.max_user_namespaces "+
			"is not 0, kernel.unprivileged_userns_clone (Debian) is 1, kernel.apparmor_restrict_unprivileged_userns "+
			"(Ubuntu) is 0, and that a container around this process allows them (docker run --security-opt seccomp=unconfined)", err)
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s) // fails if the process has ended
		}
	}()
	err := cmd.Wait()
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		return 0, err
	}
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal()), nil
	}
	return cmd.ProcessState.ExitCode(), nil
}

// prepare sets up the new namespaces, and checks that the lab works in them.
func prepare() error {
	// Mounts made by tests must not propagate to the parent namespace.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("the user namespace grants no capabilities (making mounts private: %w): "+
			"on Ubuntu, \"ovnd doctor\" prints an AppArmor profile for ovnd, and \"go test\" needs the sysctl kernel.apparmor_restrict_unprivileged_userns=0", err)
	}
	if AsRoot() {
		if err := hideStateDirs(); err != nil {
			return err
		}
	}
	tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("no TUN devices here (%w): modprobe tun; chmod 0666 /dev/net/tun; "+
			"in a container, pass --device /dev/net/tun", err)
	}
	return tun.Close()
}

// hideStateDirs covers the directories where programs of root keep sockets and state, unless a
// parent in the lab has done so.
func hideStateDirs() error {
	const hiddenEnv = "OVND_LAB_HIDDEN"
	if os.Getenv(hiddenEnv) != "" {
		return nil
	}
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"); err != nil {
		return fmt.Errorf("mount an empty directory on /run: %w", err)
	}
	if err := errors.Join(os.Mkdir("/run/upper", 0o755), os.Mkdir("/run/work", 0o700)); err != nil { //nolint:gosec // the mode of /var/lib
		return err
	}
	if err := unix.Mount("overlay", "/var/lib", "overlay", 0, "lowerdir=/var/lib,upperdir=/run/upper,workdir=/run/work"); err != nil {
		return fmt.Errorf("mount an overlay on /var/lib: %w", err)
	}
	return os.Setenv(hiddenEnv, "1")
}

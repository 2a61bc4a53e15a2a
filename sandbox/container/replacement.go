package container

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container/launch"
)

// replacedPrograms are the paths of the programs with which the entrypoints of images change
// the user. They cannot work in a container with one user ID, so this program replaces
// them: it runs the command in a user namespace in which that one ID is the requested
// user.
var replacedPrograms = []string{
	"/usr/local/bin/gosu", "/usr/local/sbin/gosu", "/usr/sbin/gosu", "/usr/bin/gosu", "/bin/gosu", "/sbin/gosu",
	"/sbin/su-exec", "/usr/sbin/su-exec", "/usr/local/bin/su-exec", "/usr/local/sbin/su-exec", "/usr/bin/su-exec", "/bin/su-exec",
	"/usr/bin/setpriv", "/bin/setpriv",
}

// A detached file is one of the machine that can be mounted in a container.
type detached struct {
	name string
	fd   int
}

func openDetached(name, path string) (detached, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return detached{}, fmt.Errorf("mount %s: %w", path, err)
	}
	return detached{name, fd}, nil
}

// replacements are the files that replace replacedPrograms.
type replacements struct {
	programs []detached // by the name that they replace, or one for all of them
	linked   []detached // for linkedDir
}

// openReplacements opens the replacements. Call it while the machine's files are visible.
// dir is a directory for copies, own the container's ownDir.
func openReplacements(dir, own string) (*replacements, error) {
	self, err := openSelf(dir)
	if err != nil {
		return nil, err
	}
	r := &replacements{}
	linker, libraries, err := dynamicLinking()
	if err == nil && linker == "" {
		r.programs = []detached{self}
		return r, nil
	}
	r.linked = []detached{self}
	if err == nil {
		err = r.openLinked(dir, own, linker, libraries)
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

func (r *replacements) close() {
	for _, f := range slices.Concat(r.programs, r.linked) {
		_ = unix.Close(f.fd) // it was mounted
	}
}

// openSelf returns this program for mounting it at other paths. The running file belongs to
// the mount namespace in which it was started, so only its path leads to a file that can be
// mounted. After an upgrade the path has another program, and the replacement is a copy in dir.
func openSelf(dir string) (detached, error) {
	path, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return detached{}, err
	}
	if !sameFile(path, "/proc/self/exe") {
		path = filepath.Join(dir, "stand-in")
		if err := errors.Join(os.MkdirAll(dir, 0o755), copyProgram("/proc/self/exe", path)); err != nil {
			return detached{}, err
		}
	}
	return openDetached("", path)
}

func sameFile(a, b string) bool {
	sa, err := os.Stat(a)
	if err != nil {
		return false
	}
	sb, err := os.Stat(b)
	return err == nil && os.SameFile(sa, sb)
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// place mounts the replacements over those of replacedPrograms that the container has.
func (r *replacements) place() error {
	targets := make(map[string][]int) // by the program's name
	defer func() { closeAll(slices.Concat(slices.Collect(maps.Values(targets))...)) }()
	for _, path := range replacedPrograms {
		target, err := openPath(unix.AT_FDCWD, path, unix.O_PATH|unix.O_NOFOLLOW, 0)
		if err != nil {
			continue // the container lacks it
		}
		name := filepath.Base(path)
		targets[name] = append(targets[name], target)
	}
	if len(targets) == 0 {
		return nil
	}
	if err := r.placeLinked(); err != nil {
		return err
	}
	for _, program := range r.programs {
		over := targets[program.name]
		if program.name == "" {
			over = slices.Concat(slices.Collect(maps.Values(targets))...)
		}
		if err := program.replace(over); err != nil {
			return err
		}
	}
	return nil
}

// replace mounts the file over each target that is a program of its own.
func (d *detached) replace(targets []int) error {
	placed := false
	for _, target := range targets {
		// If the program is busybox, its file has other names too.
		var st unix.Stat_t
		if unix.Fstat(target, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG || st.Nlink > 1 {
			continue
		}
		if !placed {
			placed = true
			if err := mountOn(target, d.fd); err != nil {
				return err
			}
			continue
		}
		clone, err := unix.OpenTree(d.fd, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
		if err != nil {
			return os.NewSyscallError("open_tree", err)
		}
		if err := errors.Join(mountOn(target, clone), unix.Close(clone)); err != nil {
			return err
		}
	}
	return nil
}

// configureAPT makes Debian's package manager continue as root. Otherwise it changes to
// another user and checks the result. A directory that is mounted stays as it is.
func configureAPT() error {
	dir, err := OpenFolder("/etc/apt/apt.conf.d")
	if err != nil {
		return nil
	}
	defer dir.Close()
	var root, st unix.Statx_t
	if err := errors.Join(
		unix.Statx(unix.AT_FDCWD, "/", 0, unix.STATX_MNT_ID, &root),
		unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st),
	); err != nil || st.Mnt_id != root.Mnt_id {
		return err
	}
	fd, err := openPath(int(dir.Fd()), "90one-user", unix.O_CREAT|unix.O_TRUNC|unix.O_WRONLY|unix.O_NONBLOCK, 0o644)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "90one-user")
	_, err = f.WriteString("APT::Sandbox::User \"root\";\n")
	return errors.Join(err, f.Close())
}

// parsers parse the arguments of the programs that are replaced.
var parsers = map[string]func([]string) (user string, command []string, err error){
	"gosu": parseGosu, "su-exec": parseGosu, "setpriv": parseSetpriv,
}

// MaybeStandIn runs as gosu, su-exec or setpriv if this process was started as one in a
// container, and then does not return. Call it early in main.
func MaybeStandIn() {
	args := os.Args
	if len(args) > 1 && args[0] == filepath.Join(ownDir(), linkedDir, linkedProgram) {
		args = args[1:]
	}
	program := filepath.Base(args[0])
	parse := parsers[program]
	if parse == nil {
		return
	}
	name, command, err := parse(args[1:])
	if err == nil {
		err = become(name, command)
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", program, err)
	os.Exit(1)
}

func parseGosu(args []string) (name string, command []string, err error) {
	if len(args) < 2 {
		return "", nil, errors.New("usage: gosu USER[:GROUP] COMMAND [ARG…]")
	}
	return args[0], args[1:], nil
}

// parseSetpriv parses the options with which entrypoints change the user. It ignores
// others, such as those about capabilities, because they have no effect here.
func parseSetpriv(args []string) (name string, command []string, err error) {
	uid, gid := "", ""
	for len(args) > 0 {
		option, value, has := strings.Cut(args[0], "=")
		if !strings.HasPrefix(option, "-") {
			break
		}
		args = args[1:]
		if option == "--" {
			break
		}
		takes := slices.Contains([]string{
			"--reuid", "--ruid", "--euid", "--regid", "--rgid", "--egid", "--groups", "--inh-caps", "--ambient-caps",
			"--bounding-set", "--securebits", "--pdeathsig", "--selinux-label", "--apparmor-profile",
		}, option)
		if takes && !has {
			if len(args) == 0 {
				return "", nil, fmt.Errorf("option %s needs a value", option)
			}
			value, args = args[0], args[1:]
		}
		switch option {
		case "--reuid", "--ruid", "--euid":
			uid = value
		case "--regid", "--rgid", "--egid":
			gid = value
		}
	}
	if len(args) == 0 {
		return "", nil, errors.New("no command given")
	}
	if gid != "" {
		uid += ":" + gid
	}
	return uid, args, nil
}

// become replaces this process by a command that runs as another user. It returns
// only errors.
func become(name string, command []string) error {
	present := &user.ExecUser{Uid: os.Geteuid(), Gid: os.Getegid(), Home: "/"}
	u, err := user.GetExecUserPath(name, present, "/etc/passwd", "/etc/group")
	if err != nil {
		return fmt.Errorf("user %q: %w", name, err)
	}
	path, err := exec.LookPath(command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return fmt.Errorf("exec: %w", errors.Unwrap(err))
	}
	env := slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "HOME=") })
	env = append(env, "HOME="+u.Home)
	if u.Uid == os.Geteuid() && u.Gid == os.Getegid() {
		return &fs.PathError{Op: "exec", Path: path, Err: unix.Exec(path, command, env)}
	}
	l := launch.New(path)
	Identity{UID: u.Uid, GID: u.Gid}.enter(l, os.Geteuid(), os.Getegid())
	return l.Exec(command, env)
}

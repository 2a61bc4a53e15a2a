package container

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/users"
)

// A userSwitch is a command that is to run as another user. It gets a user namespace in which the container's one ID is that user.
type userSwitch struct {
	user    string // USER[:GROUP]
	command []string
	argv0   string   // if it differs from the program's name
	groups  []string // further ones, in place of the user's; nil: those of /etc/group
	keepEnv bool     // HOME stays too
}

// parsers parse the arguments of the programs that are replaced.
var parsers = map[string]func([]string) (*userSwitch, error){
	"gosu": parseGosu, "su-exec": parseGosu, "setpriv": parseSetpriv, "su": prepareSu, "runuser": prepareSu,
}

// MaybeStandIn runs as su, runuser, gosu, su-exec or setpriv if this process was started as one in a
// container, and then does not return. Call it early in main.
func MaybeStandIn() {
	args := os.Args
	if len(args) > 1 && args[0] == filepath.Join(ownDir(), programDir, programName) {
		args = args[1:]
	}
	program := filepath.Base(args[0])
	parse := parsers[program]
	if parse == nil {
		return
	}
	s, err := parse(args[1:])
	if err == nil {
		err = s.execute()
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", program, err)
	os.Exit(1)
}

func parseGosu(args []string) (*userSwitch, error) {
	if len(args) < 2 {
		return nil, errors.New("usage: gosu USER[:GROUP] COMMAND [ARG…]")
	}
	return &userSwitch{user: args[0], command: args[1:]}, nil
}

// parseSetpriv parses the options with which entrypoints change the user. It ignores
// others, such as those about capabilities, because they have no effect here.
func parseSetpriv(args []string) (*userSwitch, error) {
	uid, gid := "", ""
	groups, initGroups := []string(nil), false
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
				return nil, fmt.Errorf("option %s needs a value", option)
			}
			value, args = args[0], args[1:]
		}
		switch option {
		case "--reuid", "--ruid", "--euid":
			uid = value
		case "--regid", "--rgid", "--egid":
			gid = value
		case "--groups":
			groups = strings.Split(value, ",")
		case "--init-groups":
			initGroups = true
		case "-d", "-dd", "--dump":
			dumpPrivileges()
			os.Exit(0)
		}
	}
	if len(args) == 0 {
		return nil, errors.New("no command given")
	}
	if id, err := LookupUser(uid); err == nil && initGroups {
		for _, group := range id.Groups {
			groups = append(groups, strconv.Itoa(group))
		}
	}
	if gid != "" {
		uid += ":" + gid
	}
	return &userSwitch{user: uid, groups: groups, command: args}, nil
}

// dumpPrivileges prints the lines of `setpriv --dump` that entrypoints read.
func dumpPrivileges() {
	var bounding []string
	for i, name := range Capabilities {
		if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(i), 0, 0, 0); has == 1 {
			bounding = append(bounding, strings.ToLower(name))
		}
	}
	fmt.Printf("uid: %d\neuid: %d\ngid: %d\negid: %d\nCapability bounding set: %s\n",
		os.Getuid(), os.Geteuid(), os.Getgid(), os.Getegid(), cmp.Or(strings.Join(bounding, ","), "[none]"))
}

// execute replaces this process by the command. It returns only errors.
func (s *userSwitch) execute() error {
	present := &user.ExecUser{Uid: os.Geteuid(), Gid: os.Getegid(), Home: "/"}
	u, err := user.GetExecUserPath(s.user, present, "/etc/passwd", "/etc/group")
	if err != nil {
		return fmt.Errorf("user %q: %w", s.user, err)
	}
	path, err := exec.LookPath(s.command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return fmt.Errorf("exec %s: %w", s.command[0], errors.Unwrap(err))
	}
	if s.argv0 != "" {
		s.command[0] = s.argv0
	}
	if !s.keepEnv {
		_ = os.Setenv("HOME", u.Home) // the name is valid
	}
	if err := s.setGroups(u); err != nil {
		return err
	}
	shown, _ := users.MappedOwner("self") // without /proc the launcher fails
	to := owners.Owner{UID: uint32(u.Uid), GID: uint32(u.Gid)}
	if to == shown && u.Uid == os.Getuid() && u.Gid == os.Getgid() {
		return &fs.PathError{Op: "exec", Path: path, Err: unix.Exec(path, s.command, os.Environ())}
	}
	_ = unix.Setxattr("/", owners.Switched, []byte(to.String()), 0) // for a commit; the root may be read-only
	l := launch.New(path)
	Identity{UID: u.Uid, GID: u.Gid}.enter(l, int(shown.UID), int(shown.GID))
	return l.Exec(s.command, os.Environ())
}

// setGroups gives this process the emulated groups of the new user. Another user than root keeps its own.
func (s *userSwitch) setGroups(u *user.ExecUser) error {
	id := Identity{Groups: u.Sgids}
	if s.groups != nil {
		id.Groups = nil
	}
	if err := id.AddGroups(s.groups); err != nil {
		return err
	}
	if err := unix.Setgroups(append([]int{u.Gid}, id.Groups...)); !errors.Is(err, unix.EPERM) {
		return os.NewSyscallError("setgroups", err)
	}
	return nil
}

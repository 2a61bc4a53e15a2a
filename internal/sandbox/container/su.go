package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
)

// suOptions are the arguments of su(1) and runuser(1).
type suOptions struct {
	values   map[byte]string // by the option's letter
	operands []string
}

// The options of util-linux, which include BusyBox's.
const (
	suFlags  = "flmpPT"
	suValues = "cgGsuw"
)

var suLongOptions = map[string]byte{
	"command": 'c', "session-command": 'c', "fast": 'f', "group": 'g', "supp-group": 'G', "login": 'l', "preserve-environment": 'p',
	"pty": 'P', "no-pty": 'T', "shell": 's', "user": 'u', "whitelist-environment": 'w',
}

// parseSu parses options before and after the operands, as getopt(3) does.
func parseSu(args []string) (o suOptions, err error) {
	o.values = make(map[byte]string)
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		switch {
		case arg == "--":
			o.operands, args = append(o.operands, args...), nil
		case arg == "-":
			o.values['l'] = ""
		case strings.HasPrefix(arg, "--"):
			name, value, hasValue := strings.Cut(arg[2:], "=")
			letter, ok := suLongOptions[name]
			if !ok {
				return o, fmt.Errorf("unrecognized option %q", arg)
			}
			if hasValue {
				args = slices.Insert(args, 0, value)
			}
			args, err = o.addShort(string(letter), args)
		case strings.HasPrefix(arg, "-"):
			args, err = o.addShort(arg[1:], args)
		default:
			o.operands = append(o.operands, arg)
		}
		if err != nil {
			return o, err
		}
	}
	return o, nil
}

// addShort adds a group of letters, and returns the arguments that follow its value.
func (o *suOptions) addShort(letters string, args []string) (rest []string, err error) {
	for i, letter := range []byte(letters) {
		switch {
		case strings.IndexByte(suFlags, letter) >= 0:
			o.values[letter] = ""
		case strings.IndexByte(suValues, letter) < 0:
			return nil, fmt.Errorf("invalid option -- %q", letter)
		case i+1 < len(letters):
			o.values[letter] = letters[i+1:]
			return args, nil
		case len(args) == 0:
			return nil, fmt.Errorf("option -%c needs a value", letter)
		default:
			o.values[letter] = args[0]
			return args[1:], nil
		}
	}
	return args, nil
}

func (o *suOptions) has(letter byte) bool {
	_, ok := o.values[letter]
	return ok
}

// prepareSu sets this process's environment and directory as su and runuser do, and returns their command.
func prepareSu(args []string) (*userSwitch, error) {
	o, err := parseSu(args)
	if err != nil {
		return nil, err
	}
	name := cmp.Or(o.values['u'], "root")
	if !o.has('u') && len(o.operands) > 0 {
		name, o.operands = o.operands[0], o.operands[1:]
	}
	found, _ := user.ParsePasswdFileFilter("/etc/passwd", func(u user.User) bool { return u.Name == name })
	if len(found) == 0 {
		return nil, fmt.Errorf("user %s does not exist", name)
	}
	u := found[0]
	if euid := os.Geteuid(); euid != 0 && euid != u.Uid {
		return nil, errors.New("only root may change the user in a container with one user ID")
	}
	shell := cmp.Or(o.values['s'], u.Shell, "/bin/sh")
	o.setEnvironment(u, shell)
	s := &userSwitch{user: name + ":" + cmp.Or(o.values['g'], strconv.Itoa(u.Gid)), command: o.operands, keepEnv: true}
	if o.has('u') && len(o.operands) > 0 {
		return s, nil
	}
	if o.has('c') {
		s.command = append([]string{"-c", o.values['c']}, s.command...)
	}
	s.command, s.argv0 = append([]string{shell}, s.command...), filepath.Base(shell)
	if o.has('l') {
		s.argv0 = "-" + s.argv0
		if err := os.Chdir(u.Home); err != nil {
			fmt.Fprintln(os.Stderr, "su: warning:", err)
		}
	}
	return s, nil
}

func (o *suOptions) setEnvironment(u user.User, shell string) {
	set := func(name, value string) { _ = os.Setenv(name, value) } // fails only for an empty name
	switch {
	case o.has('l'):
		kept := append(strings.Split(o.values['w'], ","), "TERM")
		for _, kv := range os.Environ() {
			if name, _, _ := strings.Cut(kv, "="); !slices.Contains(kept, name) {
				_ = os.Unsetenv(name) // it does not fail
			}
		}
		set("PATH", DefaultPath)
		common, _ := os.ReadFile("/etc/environment") // as PAM does; few images have one
		for line := range strings.Lines(string(common)) {
			if name, value, ok := strings.Cut(strings.TrimPrefix(strings.TrimSpace(line), "export "), "="); ok && !strings.HasPrefix(name, "#") {
				set(name, strings.Trim(value, `"'`))
			}
		}
	case o.has('p'), o.has('m'):
		return
	}
	set("HOME", u.Home)
	set("SHELL", shell)
	set("USER", u.Name)
	set("LOGNAME", u.Name)
}

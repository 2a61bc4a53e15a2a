package confine

import (
	"errors"
	"fmt"
	"math"
	"slices"

	profile "github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// WithProfile returns c with another seccomp profile than Docker's. text has Docker's JSON
// format. As in Docker's own profile, a process may create or join a user namespace unless a rule
// names that system call.
func WithProfile(c container.Confinement, text string) (container.Confinement, error) {
	p, err := profile.LoadProfile(text, specWith(c.Capabilities))
	if err != nil {
		return c, fmt.Errorf("seccomp profile: %w", err)
	}
	if p == nil {
		return WithoutProfile(c), nil
	}
	filter, err := userFilter(p, seccomp.ABIs())
	if err != nil {
		return c, fmt.Errorf("seccomp profile: %w", err)
	}
	c.Filters = []container.Filter{c.Filters[0], filter}
	return c, nil
}

// userFilter compiles a user's profile. Like runc it ignores unknown names, since profiles list the calls of all CPUs.
func userFilter(p *specs.LinuxSeccomp, abis []seccomp.ABI) (container.Filter, error) {
	more := []specs.LinuxSyscall{joinUser}
	forbidsJoining := func(r specs.LinuxSyscall) bool {
		return slices.Contains(r.Names, "setns") && r.Action != specs.ActAllow && r.Action != specs.ActLog
	}
	if slices.ContainsFunc(p.Syscalls, forbidsJoining) { // the shim injects that call, and no process may be killed for it
		refuse := joinUser
		refuse.Action = specs.ActErrno
		p.Syscalls = slices.Insert(p.Syscalls, 0, refuse)
	}
	if !slices.ContainsFunc(p.Syscalls, func(r specs.LinuxSyscall) bool { return slices.Contains(r.Names, "unshare") }) {
		more = append(more, unshareUser)
	}
	policies, err := compile(p, abis, more...)
	if err != nil {
		return nil, err
	}
	filter := seccomp.Assemble(policies)
	if len(filter) > unix.BPF_MAXINSNS {
		return nil, fmt.Errorf("its filter has %d instructions, and the kernel takes %d: use fewer args or architectures", len(filter), unix.BPF_MAXINSNS)
	}
	return filter, nil
}

// compile translates a profile and further rules into a filter. The filter covers the first of abis, and each other ABI that
// the profile lists. The first rule that matches a system call decides.
func compile(p *specs.LinuxSeccomp, abis []seccomp.ABI, more ...specs.LinuxSyscall) (policies []seccomp.Policy, err error) {
	standard, err := action(p.DefaultAction, p.DefaultErrnoRet)
	if err != nil {
		return nil, err
	}
	for i, abi := range abis {
		if i > 0 && !slices.Contains(p.Architectures, abiTables[abi].name) {
			continue
		}
		policy, calls := seccomp.Policy{ABI: abi, Rules: make(map[uint32][]seccomp.Rule), Default: standard}, selectors(abi)
		for _, entry := range slices.Concat(p.Syscalls, more) {
			if err := addRules(&policy, calls, entry); err != nil {
				return nil, err
			}
		}
		policies = append(policies, policy)
	}
	return policies, nil
}

// addRules adds an entry of a profile to a policy.
func addRules(p *seccomp.Policy, calls map[string][]selector, entry specs.LinuxSyscall) error {
	rules, err := translate(entry)
	if err != nil {
		return err
	}
	for _, name := range entry.Names {
		for _, s := range calls[name] {
			switch {
			case s.operation == 0:
				p.Rules[s.number] = append(p.Rules[s.number], rules...)
			case len(entry.Args) == 0: // a filter cannot read the arguments behind a multiplexer
				operation := seccomp.Condition{Op: seccomp.Equal, Mask: math.MaxUint16, Value: s.operation}
				p.Rules[s.number] = append(p.Rules[s.number], seccomp.Rule{When: []seccomp.Condition{operation}, Action: rules[0].Action})
			}
		}
	}
	return nil
}

// translate returns the rules for an entry. As in runc all of its conditions have to hold, unless two are for the
// same argument: then one has to.
func translate(entry specs.LinuxSyscall) (rules []seccomp.Rule, err error) {
	var all seccomp.Rule
	if all.Action, err = action(entry.Action, entry.ErrnoRet); err != nil {
		return nil, err
	}
	arguments := make(map[uint]bool)
	for _, a := range entry.Args {
		c, err := condition(a)
		if err != nil {
			return nil, err
		}
		arguments[a.Index] = true
		all.When = append(all.When, c)
		rules = append(rules, seccomp.Rule{When: []seccomp.Condition{c}, Action: all.Action})
	}
	if len(arguments) == len(entry.Args) {
		return []seccomp.Rule{all}, nil
	}
	return rules, nil
}

var operators = map[specs.LinuxSeccompOperator]seccomp.Op{
	specs.OpEqualTo: seccomp.Equal, specs.OpNotEqual: seccomp.NotEqual, specs.OpMaskedEqual: seccomp.Equal,
	specs.OpLessThan: seccomp.Less, specs.OpLessEqual: seccomp.LessOrEqual,
	specs.OpGreaterThan: seccomp.Greater, specs.OpGreaterEqual: seccomp.GreaterOrEqual,
}

func condition(a specs.LinuxSeccompArg) (seccomp.Condition, error) {
	op, known := operators[a.Op]
	c := seccomp.Condition{Arg: uint32(a.Index), Op: op, Mask: math.MaxUint64, Value: a.Value}
	switch {
	case !known:
		return c, fmt.Errorf("unknown operator %s", a.Op)
	case a.Index > 5:
		return c, fmt.Errorf("index %d of an argument is above 5", a.Index)
	case a.Op == specs.OpMaskedEqual:
		c.Mask, c.Value = a.Value, a.ValueTwo&a.Value
	}
	return c, nil
}

// action translates a profile's action for a system call.
func action(name specs.LinuxSeccompAction, errno *uint) (uint32, error) {
	switch name {
	case specs.ActAllow:
		return unix.SECCOMP_RET_ALLOW, nil
	case specs.ActLog:
		return unix.SECCOMP_RET_LOG, nil
	case specs.ActKill, specs.ActKillThread:
		return unix.SECCOMP_RET_KILL_THREAD, nil
	case specs.ActKillProcess:
		return unix.SECCOMP_RET_KILL_PROCESS, nil
	case specs.ActTrap:
		return unix.SECCOMP_RET_TRAP, nil
	case specs.ActErrno:
		if errno == nil {
			return unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM), nil
		}
		if *errno > 4095 {
			return 0, errors.New("errnoRet is above 4095")
		}
		return unix.SECCOMP_RET_ERRNO | uint32(*errno), nil
	}
	return 0, fmt.Errorf("action %s is not supported: use SCMP_ACT_ALLOW, LOG, ERRNO, TRAP or KILL", name)
}

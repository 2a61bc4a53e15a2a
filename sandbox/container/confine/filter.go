package confine

import (
	"fmt"
	"slices"
	"sync"

	"github.com/elastic/go-seccomp-bpf"
	"github.com/elastic/go-seccomp-bpf/arch"
	profile "github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container"
	"github.com/ovnd/ovnd/sandbox/internal/users"
)

// Offsets in struct seccomp_data, include/uapi/linux/seccomp.h.
const (
	offNumber = 0
	offArch   = 4
)

// filters returns the two filters of a container's processes. One answers system calls
// about owners and identities, the other is Docker's default profile for the
// container's capabilities. The kernel uses the stricter result: success from the first
// filter is stricter than permission from the second.
func filters(capabilities []string) ([]container.Filter, error) {
	if slices.Equal(capabilities, slices.Sorted(slices.Values(defaultCapabilities))) {
		return defaultFilters()
	}
	return compileFilters(capabilities)
}

// defaultFilters saves most containers 3 ms. Callers must not change its result.
var defaultFilters = sync.OnceValues(func() ([]container.Filter, error) { return compileFilters(defaultCapabilities) })

func compileFilters(capabilities []string) ([]container.Filter, error) {
	info, err := arch.GetInfo("")
	if err != nil {
		return nil, err
	}
	rules, err := dockerProfile(info, capabilities)
	if err != nil {
		return nil, err
	}
	filter, err := assemble(rules)
	return []container.Filter{users.Mode{}.Filter(), filter}, err
}

func assemble(program []bpf.Instruction) (container.Filter, error) {
	raw, err := bpf.Assemble(program)
	if err != nil {
		return nil, fmt.Errorf("seccomp filter: %w", err)
	}
	f := make(container.Filter, len(raw))
	for i, r := range raw {
		f[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	return f, nil
}

// namespaceFlags are the flags of clone(2) that Docker's profile refuses.
const namespaceFlags = 0x7E020000

// dockerProfile returns Docker's default profile with one change: a process may create
// a user namespace. The replacement for gosu needs that, and it gives no rights outside of
// the container.
func dockerProfile(info *arch.Info, capabilities []string) ([]bpf.Instruction, error) {
	caps := make([]string, len(capabilities))
	for i, c := range capabilities {
		caps[i] = "CAP_" + c
	}
	p, err := profile.GetDefaultProfile(&specs.Spec{
		Process: &specs.Process{Capabilities: &specs.LinuxCapabilities{Bounding: caps}},
	})
	if err != nil {
		return nil, fmt.Errorf("seccomp profile of Docker: %w", err)
	}
	var free, absent []string // without conditions
	group := seccomp.SyscallGroup{Action: seccomp.ActionAllow}
	for _, rule := range p.Syscalls {
		for _, name := range rule.Names {
			if _, known := info.SyscallNames[name]; !known {
				continue
			}
			if rule.Action != specs.ActAllow {
				// clone3 is missing: the C library then uses clone, whose flags a
				// filter can examine.
				absent = append(absent, name)
				continue
			}
			if len(rule.Args) == 0 {
				free = append(free, name)
				continue
			}
			conditions, err := translate(rule.Args)
			if err != nil {
				return nil, fmt.Errorf("seccomp profile of Docker, %s: %w", name, err)
			}
			group.NamesWithCondtions = append(group.NamesWithCondtions, seccomp.NameWithConditions{Name: name, Conditions: conditions})
		}
	}
	group.NamesWithCondtions = append(group.NamesWithCondtions,
		seccomp.NameWithConditions{Name: "unshare", Conditions: []seccomp.Condition{{Argument: 0, Operation: seccomp.Equal, Value: unix.CLONE_NEWUSER}}},
		seccomp.NameWithConditions{Name: "clone", Conditions: []seccomp.Condition{{Argument: 0, Operation: seccomp.BitsNotSet, Value: namespaceFlags &^ unix.CLONE_NEWUSER}}},
	)
	slices.Sort(free)
	group.Names = slices.Compact(free)
	group.NamesWithCondtions = slices.DeleteFunc(group.NamesWithCondtions, func(n seccomp.NameWithConditions) bool {
		return slices.Contains(group.Names, n.Name)
	})
	policy := seccomp.Policy{DefaultAction: seccomp.ActionErrno, Syscalls: []seccomp.SyscallGroup{
		{Names: absent, Action: seccomp.ActionErrno | seccomp.Action(unix.ENOSYS)}, group,
	}}
	program, err := policy.Assemble()
	return append(newerCalls(info, &policy), program...), err
}

// newerCalls refuses system calls that are newer than the profile as if the kernel did not
// have them, as runc does. C libraries then use older ones, which they do not after EPERM.
func newerCalls(info *arch.Info, p *seccomp.Policy) []bpf.Instruction {
	newest := 0
	for _, group := range p.Syscalls {
		for _, name := range group.Names {
			newest = max(newest, info.SyscallNames[name])
		}
		for _, call := range group.NamesWithCondtions {
			newest = max(newest, info.SyscallNames[call.Name])
		}
	}
	return []bpf.Instruction{
		bpf.LoadAbsolute{Off: offArch, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: uint32(info.ID), SkipTrue: 3},
		bpf.LoadAbsolute{Off: offNumber, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: uint32(newest), SkipFalse: 1},
		bpf.RetConstant{Val: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)},
	}
}

// translate converts the conditions of a rule for the assembler.
func translate(args []specs.LinuxSeccompArg) (out []seccomp.Condition, err error) {
	operations := map[specs.LinuxSeccompOperator]seccomp.Operation{
		specs.OpEqualTo: seccomp.Equal, specs.OpNotEqual: seccomp.NotEqual,
		specs.OpLessThan: seccomp.LessThan, specs.OpLessEqual: seccomp.LessOrEqual,
		specs.OpGreaterThan: seccomp.GreaterThan, specs.OpGreaterEqual: seccomp.GreaterOrEqual,
	}
	for _, a := range args {
		op, ok := operations[a.Op]
		if a.Op == specs.OpMaskedEqual && a.ValueTwo == 0 {
			op, ok = seccomp.BitsNotSet, true
		}
		if !ok {
			return nil, fmt.Errorf("unknown operator %s", a.Op)
		}
		out = append(out, seccomp.Condition{Argument: uint32(a.Index), Operation: op, Value: a.Value})
	}
	return out, nil
}

package confine

import (
	"fmt"
	"slices"
	"sync"

	profile "github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
	"github.com/ovnd/ovnd/internal/sandbox/internal/users"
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
	var filter container.Filter
	p, err := profile.GetDefaultProfile(specWith(capabilities))
	if err == nil {
		filter, err = dockerFilter(p, seccomp.ABIs())
	}
	if err != nil {
		return nil, fmt.Errorf("seccomp profile of Docker: %w", err)
	}
	return []container.Filter{users.Mode{}.Filter(), filter}, nil
}

// specWith returns the part of a container's specification that selects the rules of a profile.
func specWith(capabilities []string) *specs.Spec {
	caps := make([]string, len(capabilities))
	for i, name := range capabilities {
		caps[i] = "CAP_" + name
	}
	return &specs.Spec{Process: &specs.Process{Capabilities: &specs.LinuxCapabilities{Bounding: caps}}}
}

// namespaceFlags are the flags of clone(2) that Docker's profile refuses.
const namespaceFlags = 0x7E020000

// These rules let a process create a user namespace, and join one inside its own. Changes of user need that, and it gives
// no rights outside of the container.
var (
	unshareUser = specs.LinuxSyscall{Names: []string{"unshare"}, Action: specs.ActAllow, Args: []specs.LinuxSeccompArg{{Op: specs.OpEqualTo, Value: unix.CLONE_NEWUSER}}}
	joinUser    = specs.LinuxSyscall{Names: []string{"setns"}, Action: specs.ActAllow, Args: []specs.LinuxSeccompArg{{Index: 1, Op: specs.OpEqualTo, Value: unix.CLONE_NEWUSER}}}
	cloneUser   = specs.LinuxSyscall{Names: []string{"clone"}, Action: specs.ActAllow, Args: []specs.LinuxSeccompArg{{Op: specs.OpMaskedEqual, Value: namespaceFlags &^ unix.CLONE_NEWUSER}}}
)

// dockerFilter compiles Docker's default profile, plus user namespaces, for a machine with these ABIs.
func dockerFilter(p *specs.LinuxSeccomp, abis []seccomp.ABI) (container.Filter, error) {
	for _, rule := range p.Syscalls {
		if i := slices.IndexFunc(rule.Names, isUnknownCall); i >= 0 {
			return nil, fmt.Errorf("unknown system call %q", rule.Names[i])
		}
	}
	policies, err := compile(p, abis, unshareUser, cloneUser, joinUser)
	if err != nil {
		return nil, err
	}
	for i := range policies {
		hideNewerCalls(&policies[i])
	}
	return seccomp.Assemble(policies), nil
}

// hideNewerCalls answers system calls that are newer than the profile with ENOSYS, as runc does. C libraries fall back to
// older calls after ENOSYS, but not after EPERM.
func hideNewerCalls(p *seccomp.Policy) {
	var newest uint32
	for number := range p.Rules {
		if number < firstPrivateCall {
			newest = max(newest, number)
		}
	}
	for known := range abiTables[p.ABI].calls.SyscallNumbers {
		if number := uint32(known); number <= newest || number >= firstPrivateCall {
			p.Rules[number] = append(p.Rules[number], seccomp.Rule{Action: p.Default})
		}
	}
	p.Default = unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)
}

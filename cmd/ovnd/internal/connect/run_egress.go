package connect

import (
	"errors"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/internal/policy"
)

// An EgressFlag is --egress. It implements [pflag.Value]. Repeated options add up.
type EgressFlag struct {
	text *string // nil: it was not given
}

// Register defines the flag.
func (f *EgressFlag) Register(flags *pflag.FlagSet) {
	flags.Var(f, "egress", `Allow only these hosts outside: NAME, *.NAME, addresses, or * for all public ones, each with :PORT unless it is 443. "audit" allows all, and prints the list`)
}

// Set implements [pflag.Value].
func (f *EgressFlag) Set(text string) error {
	if f.text != nil {
		if f.Value().Audited || (&EgressFlag{&text}).Value().Audited {
			return errors.New(`"audit" allows all hosts: do not combine it with other entries`)
		}
		text = *f.text + "," + text
	}
	if _, err := policy.ParseEgress(text); err != nil {
		return errors.Unwrap(err) // pflag names the flag
	}
	f.text = &text
	return nil
}

// String implements [pflag.Value].
func (f *EgressFlag) String() string {
	if f.text == nil {
		return ""
	}
	return *f.text
}

// Type implements [pflag.Value].
func (*EgressFlag) Type() string { return "hosts" }

// Text returns the flag's value, or nil if it was not given.
func (f *EgressFlag) Text() *string { return f.text }

// Value returns what the flag allows.
func (f *EgressFlag) Value() (e policy.Egress) {
	if f.text != nil {
		e, _ = policy.ParseEgress(*f.text) // Set has checked it
	}
	return e
}

// ErrEgressWithoutSandbox refuses --egress for an ordinary process.
var ErrEgressWithoutSandbox = errors.New("--egress cannot be enforced here, because the command would be an ordinary process with the machine's network: " +
	`it needs Linux with user namespaces and TUN devices, see "ovnd doctor"`)

package seccomp

import (
	"maps"
	"math"
	"slices"

	"golang.org/x/sys/unix"
)

// Offsets in struct seccomp_data, include/uapi/linux/seccomp.h. All ABIs here have the low half of an argument first.
const (
	offNumber = 0
	offArch   = 4
	offArgs   = 16
)

// An Op compares an argument with a value.
type Op uint8

// The comparisons are unsigned.
const (
	Equal Op = iota
	NotEqual
	Greater
	GreaterOrEqual
	Less
	LessOrEqual
)

// A Condition compares the bits Mask of an argument with Value.
type Condition struct {
	Arg         uint32
	Op          Op
	Mask, Value uint64
}

// A Rule gives a call an action, one of SECCOMP_RET_*, if all of its conditions hold.
type Rule struct {
	When   []Condition
	Action uint32
}

// A Policy has the rules of one ABI.
type Policy struct {
	ABI     ABI
	Rules   map[uint32][]Rule // by the call's number; the first match decides
	Default uint32            // the action if no rule matches
}

type code = []unix.SockFilter

// Assemble returns the filter for some policies. It kills a process that uses an ABI without a policy.
func Assemble(policies []Policy) []unix.SockFilter {
	var program code
	for _, p := range policies {
		body := p.assemble()
		switch p.ABI {
		case AMD64: // -1 is no call of x32: a debugger skips calls by that number
			program = append(program, ifArch(p.ABI, when(unix.BPF_JEQ, math.MaxUint32, true, ret(p.Default)), when(unix.BPF_JSET, x32Bit, false, body))...)
		case X32:
			program = append(program, ifArch(p.ABI, when(unix.BPF_JSET, x32Bit, true, append(and(^uint32(x32Bit)), body...)))...)
		default:
			program = append(program, ifArch(p.ABI, body)...)
		}
	}
	return append(program, ret(unix.SECCOMP_RET_KILL_PROCESS)...)
}

// ifArch runs parts for the calls of an ABI's architecture, with the call's number loaded.
func ifArch(abi ABI, parts ...code) code {
	return append(load(offArch), when(unix.BPF_JEQ, abi.auditArch(), true, append(load(offNumber), slices.Concat(parts...)...))...)
}

// A span is a range of numbers with the same rules. It ends where the next one begins.
type span struct {
	first uint32
	body  code
}

// assemble returns code that decides by the loaded number.
func (p Policy) assemble() code {
	var spans []span
	add := func(number uint32) {
		if body := p.decide(p.Rules[number]); len(spans) == 0 || !slices.Equal(body, spans[len(spans)-1].body) {
			spans = append(spans, span{number, body})
		}
	}
	add(0)
	for _, number := range slices.Sorted(maps.Keys(p.Rules)) {
		add(number)
		add(number + 1)
	}
	return search(spans)
}

// search returns a binary search for the span of the loaded number.
func search(spans []span) code {
	if len(spans) == 1 {
		return spans[0].body
	}
	half := len(spans) / 2
	return append(when(unix.BPF_JGE, spans[half].first, false, search(spans[:half])), search(spans[half:])...)
}

// decide returns the code for the rules of one call.
func (p Policy) decide(rules []Rule) (program code) {
	for _, r := range rules {
		body := ret(r.Action)
		if len(r.When) == 0 {
			return append(program, body...)
		}
		for _, c := range r.When {
			body = c.guard(p.ABI, body)
		}
		program = append(program, body...)
	}
	return append(program, ret(p.Default)...)
}

// guard returns code that runs body if c holds. The six conditions that a rule can have fit into short jumps.
func (c Condition) guard(abi ABI, body code) code {
	test := [...]uint16{unix.BPF_JEQ, unix.BPF_JEQ, unix.BPF_JGT, unix.BPF_JGE, unix.BPF_JGE, unix.BPF_JGT}[c.Op]
	negated := c.Op == NotEqual || c.Op == Less || c.Op == LessOrEqual
	low := append(c.loadHalf(0), when(test, uint32(c.Value), !negated, body)...)
	if abi.Is32Bit() || (c.Mask|c.Value)>>32 == 0 {
		return low
	}
	// If the upper halves differ, they decide.
	passed, failed := uint8(len(low)-len(body)), uint8(len(low))
	if negated {
		passed, failed = failed, passed
	}
	high := c.loadHalf(1)
	if test != unix.BPF_JEQ {
		high = append(high, jump(unix.BPF_JGT, uint32(c.Value>>32), passed+1, 0))
	}
	return slices.Concat(high, code{jump(unix.BPF_JEQ, uint32(c.Value>>32), 0, failed)}, low)
}

// loadHalf loads the lower (0) or upper (1) half of the masked argument.
func (c Condition) loadHalf(half uint32) code {
	program := load(offArgs + 8*c.Arg + 4*half)
	if mask := uint32(c.Mask >> (32 * half)); mask != math.MaxUint32 {
		return append(program, and(mask)...)
	}
	return program
}

// when returns code that runs body if a test of the loaded value against k has this result, and skips it otherwise.
func when(test uint16, k uint32, result bool, body code) code {
	head := code{jump(test, k, 0, uint8(len(body)))}
	if len(body) > math.MaxUint8 {
		head = code{jump(test, k, 1, 0), jump(unix.BPF_JA, uint32(len(body)), 0, 0)}
	}
	if !result {
		head[0].Jt, head[0].Jf = head[0].Jf, head[0].Jt
	}
	return slices.Concat(head, body)
}

func jump(test uint16, k uint32, ifTrue, ifFalse uint8) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_JMP | test, K: k, Jt: ifTrue, Jf: ifFalse}
}

func load(offset uint32) code {
	return code{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}}
}
func and(mask uint32) code   { return code{{Code: unix.BPF_ALU | unix.BPF_AND, K: mask}} }
func ret(action uint32) code { return code{{Code: unix.BPF_RET, K: action}} }

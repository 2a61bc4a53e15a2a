package observe

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/api/types"
)

func TestFaultFlags(t *testing.T) {
	for args, want := range map[string]string{
		"--delay=100ms|--jitter=10MS|--loss=2%|--rate=8mbit|--seed=0": "between a and b: delay 100ms, jitter 10ms, loss 2%, rate 8mbit, seed 0",
		"--cut|--one-way|--seed=7|--for=1d":                           "from a to b: cut",
		"--delay=1.5 s|--loss=0":                                      ": delay 1.5s",
		"--reset":                                                     "between a and b: reset",
		"--loss=0.07 %":                                               ": loss 0.07%",
		"--rate=1.5 Gbit/s":                                           ": rate 1.5gbit",
		"--rate=8Mbps":                                                ": rate 8mbit",
		"--rate=64000bit":                                             ": rate 64kbit",

		"--loss=200%": `"200%" for "--loss" flag: want 0% to 100%`, "--loss=0.5": "want 0%", "--loss=NaN%": "want 0%", "--loss=": "want 0%",
		"--rate=8mbps": "such as 500kbit", "--rate=1MB/s": "such as 500kbit", "--rate=8": "such as 500kbit", "--rate=0mbit": "from 1kbit",
		"--delay=100": "with its unit", "--jitter=-1s": "with its unit", "--for=": "above 0", "--for=0": "above 0", "--seed=-1": "whole number",
	} {
		var f faultFlags
		flags := pflag.NewFlagSet("fault", pflag.ContinueOnError)
		f.add(flags)
		err := flags.Parse(strings.Split(args, "|"))
		f.From, f.To = "a", "b"
		if got := f.String(); err == nil && !strings.HasSuffix(got, want) {
			t.Errorf("%s: %q, want %q", args, got, want)
		} else if err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
	}
}

func TestFaultReport(t *testing.T) {
	for want, report := range map[string]types.FaultReport{
		"warning: the fault met no packet":   {},
		"met 5 packets, and dropped 2":       {FaultCounts: types.FaultCounts{Packets: 5, Dropped: 2}},
		"it lost 2 packets instead of delay": {FaultCounts: types.FaultCounts{Packets: 5, Dropped: 2, Overflowed: 2}},
	} {
		if got := strings.Join(describeReport(types.FaultRequest{}, report), "\n"); !strings.Contains(got, want) {
			t.Errorf("%+v: %q, want %q", report, got, want)
		}
	}
}

package directory

import (
	"strings"
	"testing"
)

func TestDevicePorts(t *testing.T) {
	const option = OptionVTEPPrefix + "lab"
	for value, want := range map[string]string{
		"192.0.2.20,learn": "192.0.2.20:4789", "192.0.2.20:8472,learn": "192.0.2.20:8472",
		"2001:db8::20,learn": "[2001:db8::20]:4789", "[2001:db8::20]:8472,ip=10.0.0.9,mac=02:00:00:00:00:09": "[2001:db8::20]:8472",
	} {
		o, err := ParseOptions(map[string]string{option: value})
		if err != nil || o.StaticVTEPs[0].AddrPort(4789).String() != want {
			t.Fatalf("%s: %+v, %v; want %s", value, o.StaticVTEPs, err, want)
		}
		// Older nodes must see only the options without a port.
		label, hidden := LabelOf(option, value)
		if back, _ := OptionOf(label); hidden != strings.HasSuffix(want, "8472") || back != option {
			t.Errorf("%s: the label %s is for %s; hidden: %t", value, label, back, hidden)
		}
	}
	for value, want := range map[string]string{
		"192.0.2.20:0,learn": "want 1024 to 65535", "192.0.2.20:65536,learn": "want 1024 to 65535", "192.0.2.20:,learn": "want 1024",
		"239.1.1.1,learn": "bridge fdb append", "192.0.2.21:8472,learn": "different ports",
	} {
		_, err := ParseOptions(map[string]string{option: value, OptionVTEPPrefix + "other": "192.0.2.21,ip=10.0.0.9,mac=02:00:00:00:00:09"})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", value, err, want)
		}
	}
}

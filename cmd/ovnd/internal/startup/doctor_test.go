package startup

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/diagnose/checkup"
)

func TestDoctorReport(t *testing.T) {
	r := checkup.Report{OK: true, Findings: []checkup.Finding{{Check: "tun", Level: checkup.OK, Found: "it opens"}}}
	var b strings.Builder
	if err := printReport(&b, r, "node"); err != nil || b.String() != "ok    tun  it opens\n\nA node can run here; all checks passed.\n" {
		t.Errorf("%q, %v", b.String(), err)
	}
	b.Reset()
	r = checkup.Report{Warnings: 1, Failures: 1, Findings: []checkup.Finding{
		{Check: "port 1/tcp", Level: checkup.Fail, Found: "taken", Remedy: "kill 3"}, {Check: "clock", Level: checkup.Warn, Found: "slow"},
	}}
	want := "fail  port 1/tcp  taken\n                  -> kill 3\nwarn  clock       slow\n\n1 of 2 checks failed, 1 gave a warning.\n"
	if err := printReport(&b, r, "node"); err != nil || b.String() != want {
		t.Errorf("%q, %v", b.String(), err)
	}
}

package startup

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/diagnose"
)

func TestDoctorReport(t *testing.T) {
	r := diagnose.DoctorReport{OK: true, Findings: []diagnose.Finding{{Check: "tun", Level: diagnose.OK, Found: "it opens"}}}
	var b strings.Builder
	if err := printReport(&b, r, "node"); err != nil || b.String() != "ok    tun  it opens\n\nA node can run here; all checks passed.\n" {
		t.Errorf("%q, %v", b.String(), err)
	}
	b.Reset()
	r = diagnose.DoctorReport{Warnings: 1, Failures: 1, Findings: []diagnose.Finding{
		{Check: "port 1/tcp", Level: diagnose.Fail, Found: "taken", Remedy: "kill 3"}, {Check: "clock", Level: diagnose.Warn, Found: "slow"},
	}}
	want := "fail  port 1/tcp  taken\n                  -> kill 3\nwarn  clock       slow\n\n1 of 2 checks failed, 1 gave a warning.\n"
	if err := printReport(&b, r, "node"); err != nil || b.String() != want {
		t.Errorf("%q, %v", b.String(), err)
	}
}

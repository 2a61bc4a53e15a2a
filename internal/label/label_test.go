package label

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

// expect checks a label's default, its valid values, and that each invalid one gets an error with the key and the advice.
func expect[T comparable](t *testing.T, l Typed[T], byDefault T, valid map[string]T, advice string, invalid ...string) {
	t.Helper()
	if got, err := l.Parse(nil, map[string]string{"other": "maybe"}); got != byDefault || err != nil {
		t.Errorf("without %s: %v, %v", l, got, err)
	}
	for text, want := range valid {
		labels := map[string]string{l.Key: text}
		if got, err := l.Parse(nil, labels, map[string]string{l.Key: "a later set"}); got != want || err != nil || CheckValues(OnService, labels, nil) != nil {
			t.Errorf("%s=%q: %v, %v, want %v", l, text, got, err, want)
		}
	}
	for _, text := range invalid {
		labels := map[string]string{l.Key: text}
		err := fmt.Sprint(CheckValues(OnService, labels, nil))
		if got := l.Of(labels); got != byDefault || !strings.HasPrefix(err, "label "+l.Key+"=") || !strings.HasSuffix(err, advice) {
			t.Errorf("%s=%q: %v, %s, want the default and %q", l, text, got, err, advice)
		}
		if err := CheckValues(OnNetwork, labels, nil); err != nil {
			t.Errorf("%s=%q is checked where it has no effect: %v", l, text, err)
		}
	}
}

func TestValues(t *testing.T) {
	expect(t, Audit, false, map[string]bool{"true": true, " Yes": true, "0": false}, "want true or false", "", "maybe")
	expect(t, IPv6, true, map[string]bool{"OFF": false, "1": true}, "want true or false", "", "6")
	expect(t, Users, "", map[string]string{"All ": "all", "ids": "ids", "none": "none"}, "want all, ids or none", "", "ids-in-place")
	expect(t, Balance, directory.BalanceRoundRobin,
		map[string]directory.Balance{"round-robin": directory.BalanceRoundRobin, "Local": directory.BalanceLocal, "client": directory.BalanceClient},
		"want local, client or round-robin", "", "random")
	expect(t, ClientAddress, directory.ClientAddressKeep,
		map[string]directory.ClientAddress{"node": directory.ClientAddressNode, "KEEP": directory.ClientAddressKeep, "proxy-protocol": directory.ClientAddressProxy},
		"want keep, proxy-protocol or node", "", "proxy")
	expect(t, VIP, directory.DefaultWay, map[string]directory.Way{"proxy": directory.Proxied, "direct": directory.Direct},
		"want proxy or direct", "", "Proxy", "ipvs", "direct ")
	expect(t, Volumes, "", map[string]string{"pin": VolumesPin, "any": VolumesAny, "": ""}, "want pin or any", "Pin", "all")
	expect(t, StableSlots, false, map[string]bool{"stable": true, "": false}, "want stable, or leave the label out", "true", "Stable")
	expect(t, DrainDelay, 0, map[string]time.Duration{" 20S ": 20 * time.Second, "1m30s": 90 * time.Second, "5m": MaxDrainDelay, "0": 0},
		"such as 20s, from 0s to 5m", "", "20", "-1s", "soon", "5m1s", "9999999999h")
}

func TestLimitIsDocumented(t *testing.T) { claimtest.Documented(t, "drain-delay", MaxDrainDelay) }

const pageHead = `# Labels

Set a label on a service with ` + "`--label` or under `deploy.labels`, and on its tasks with `--container-label`" + `. ovnd refuses a mistyped or misplaced label.

| label | on | values | default | meaning |
|---|---|---|---|---|
`

// TestPage checks that the manual's list is the table.
func TestPage(t *testing.T) {
	const path = "../../docs/reference/labels.md"
	names := map[Place]string{OnService: "service", OnTask: "tasks", OnContainer: "container"}
	var want strings.Builder
	want.WriteString(pageHead)
	for _, l := range table {
		var places []string
		for _, p := range l.Places {
			places = append(places, names[p])
		}
		if l.Values == "" || l.Default == "" || l.Help == "" || l.Page == "" {
			t.Errorf("%s lacks a text for the manual: %+v", l, *l)
		}
		fmt.Fprintf(&want, "| [`%s`](%s) | %s | %s | %s | %s |\n", l.keyFor(""), l.Page, strings.Join(places, ", "), l.Values, l.Default, l.Help)
	}
	if os.Getenv("OVND_UPDATE") != "" {
		if err := os.WriteFile(path, []byte(want.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); string(got) != want.String() {
		t.Errorf("docs/reference/labels.md differs from the table (error %v): OVND_UPDATE=1 go test ./internal/label writes it", err)
	}
}

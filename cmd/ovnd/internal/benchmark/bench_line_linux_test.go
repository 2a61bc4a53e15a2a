package benchmark

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/internal/lab"
)

func parseLineFlags(args string) (cfg bench.PathConfig, err error) {
	var line lineFlags
	cmd := &cobra.Command{}
	line.addFlags(cmd, &cfg)
	if err := cmd.ParseFlags(strings.Fields(args)); err != nil {
		return cfg, err
	}
	err = line.apply(cmd.Flags(), &cfg)
	return cfg, err
}

func TestLineFlags(t *testing.T) {
	const ms = time.Millisecond
	cfg, err := parseLineFlags("--line train,train --rate 8/2 --loss 0")
	want := []bench.Line{{Name: "train", Down: 8e6, Up: 2e6, Queue: 50 * ms, Delay: 30 * ms, Late: 3 * ms}}
	if err != nil || !slices.Equal(cfg.Lines, want) || cfg.Window != lineWindow || cfg.Link != bench.LinkWire {
		t.Errorf("a line with overrides: %+v, error %v", cfg, err)
	}
	cfg, err = parseLineFlags("--rate 4 --delay 10ms --reorder 1")
	link := lab.Impairment{Down: 4e6, Up: 4e6, Queue: 50 * ms, Delay: 10 * ms, Reorder: 0.01}
	if err != nil || cfg.Impairment != link || len(cfg.Lines) > 0 || cfg.Window != 0 {
		t.Errorf("a link without a name: %+v, error %v", cfg, err)
	}
	for _, args := range []string{"--line moon", "--rate fast", "--rate 5/", "--line all --rate 0"} {
		words := strings.Fields(args)
		if _, err := parseLineFlags(args); err == nil || !strings.HasPrefix(err.Error(), words[len(words)-2]) {
			t.Errorf("%s: error %v, want one that names the flag", args, err)
		}
	}
}

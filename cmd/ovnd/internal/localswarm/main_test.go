//go:build linux

package localswarm

import (
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
)

// childEnv makes the test binary replace ovnd.
const childEnv = "OVND_LOCALSWARM_TEST_CHILD"

func TestMain(m *testing.M) {
	if IsGuard() {
		os.Exit(RunGuard())
	}
	if kind := os.Getenv(childEnv); kind != "" {
		childMain(kind)
	}
	os.Exit(m.Run())
}

// childMain is an ovnd that supports only `up`.
func childMain(kind string) {
	time.AfterFunc(time.Minute, func() { os.Exit(8) }) // even if the test was killed
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	fmt.Fprintln(os.Stderr, "up:", strings.Join(os.Args[1:], " "))
	switch kind {
	case "die":
		os.Exit(3)
	case "hang":
		<-stop
		os.Exit(0)
	}
	if os.Getenv(background.ReadyEnv) != "3" {
		os.Exit(9)
	}
	if kind == "stubborn" { // before the test has noticed that it runs
		signal.Reset(syscall.SIGTERM)
		signal.Ignore(syscall.SIGTERM)
	}
	answer := map[string]any{"Ready": true}
	if kind == "refuse" {
		answer = map[string]any{"Error": "port 4789 is taken"}
	}
	if err := json.NewEncoder(os.NewFile(3, "ready")).Encode(answer); err != nil {
		os.Exit(10)
	}
	<-stop
	os.Exit(0)
}

//go:build linux

package main

import (
	"bytes"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// The messages are those of docker 28.2.2, except for the program's name.
func TestMistakesOnTheCommandLine(t *testing.T) {
	tests := []struct {
		args, err string
		code      int
	}{
		{"network create", "ovnd: 'ovnd network create' requires 1 argument\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 1},
		{"network create a b", "ovnd: 'ovnd network create' requires 1 argument\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 1},
		{"network inspect", "ovnd: 'ovnd network inspect' requires at least 1 argument\n\nUsage:  ovnd network inspect [OPTIONS] NETWORK [NETWORK...]\n\nSee 'ovnd network inspect --help' for more information\n", 1},
		{"network ls x", "ovnd: 'ovnd network ls' accepts no arguments\n\nUsage:  ovnd network ls [OPTIONS]\n\nRun 'ovnd network ls --help' for more information\n", 1},
		{"network foo", "ovnd: unknown command: ovnd network foo\n\nUsage:  ovnd network\n\nRun 'ovnd network --help' for more information\n", 1},
		{"foo", "ovnd: unknown command: ovnd foo\n\nRun 'ovnd --help' for more information\n", 1},
		{"completion foo", "ovnd: unknown command: ovnd completion foo\n\nUsage:  ovnd completion\n\nRun 'ovnd completion --help' for more information\n", 1},
		{"network create --foo", "unknown flag: --foo\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 125},
		{"network create --label", "flag needs an argument: --label\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 125},
		{"network create --label =b x", "invalid argument \"=b\" for \"--label\" flag: invalid label '=b': empty name\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 125},
		{"network ls -f foo", "invalid argument \"foo\" for \"-f, --filter\" flag: bad format of filter (expected name=value)\n\nUsage:  ovnd network ls [OPTIONS]\n\nRun 'ovnd network ls --help' for more information\n", 125},
		{"network create --ipv6=foo x", "invalid argument \"foo\" for \"--ipv6\" flag: strconv.ParseBool: parsing \"foo\": invalid syntax\n\nUsage:  ovnd network create [OPTIONS] NETWORK\n\nRun 'ovnd network create --help' for more information\n", 125},
		{"swarm join-token foo", "unknown role foo\n", 1},
		{"run --foo", "unknown flag: --foo\n\nUsage:  ovnd run [OPTIONS] [--] COMMAND [ARG...]\n\nRun 'ovnd run --help' for more information\n", 125},
		{"run -- true", "ovnd: run requires --network NAME (\"ovnd network ls\" lists them). For a container image: ovnd container run\n\nRun 'ovnd run --help' for more information\n", 125},
		{"up --join " + exampleJoinToken, "a join token needs the address of a manager: ovnd up --join TOKEN HOST:2377\n", 1},
		{"plugin install dcoker", "ovnd: 'ovnd plugin install' requires an engine: docker, podman, cni\n\nUsage:  ovnd plugin install ENGINE\n\nRun 'ovnd plugin install --help' for more information\n", 1},
		{"up --log-level loud", "--log-level: \"loud\" is not \"debug\", \"info\", \"warn\" or \"error\"\n", 1},
		{"up --default-addr-pool ten", "--default-addr-pool: \"ten\" is not an address range such as 10.0.0.0/8\n", 1},
		{"up --data-path-addr 127.0.0.1:4789", "--data-path-addr: \"127.0.0.1:4789\" has a port: --data-path-port sets it\n", 1},
		{"up --dns nowhere", "--dns: address \"nowhere\" must be an IP address or network interface (with optional port number): no interface \"nowhere\"\n", 1},
		{"version -f {{", "template parsing error: template: version:1: unclosed action\n", 64},
		{"network inspect -f {{ x", "template parsing error: template: :1: unclosed action\n", 64},
		{"status -f {{", "template parsing error: template: :1: unclosed action\n", 64},
		{"events --format {{.Foo}}", "Error parsing format: template: :1:2: executing \"\" at <.Foo>: can't evaluate field Foo in type *events.Message\n", 64},
	}
	for _, tt := range tests {
		t.Run(tt.args, func(t *testing.T) {
			ovndCommand(t, strings.Fields(tt.args)...).want(t, "", tt.err, tt.code)
		})
	}
}

func TestTypos(t *testing.T) {
	for args, hint := range map[string]string{
		"networkk ls":                "\nDid you mean ovnd network?\n",
		"service crate x":            "\nDid you mean ovnd service create?\n",
		"servicee ls":                "\nDid you mean ovnd service?\n",
		"network create --atachable": "unknown flag: --atachable\nDid you mean --attachable?\n",
		"up --advertise-adr x":       "\nDid you mean --advertise-addr?\n",
		// Commands of Docker and of other programs.
		"pull nginx":             "\nDid you mean ovnd image pull?\n",
		"images":                 "\nDid you mean ovnd image ls?\n",
		"start":                  "\nDid you mean ovnd up or ovnd container start?\n",
		"join":                   "\nDid you mean ovnd up?\n",
		"service crate --name x": "\nDid you mean ovnd service create?\n",
		"run -p 80:80 true":      "unknown shorthand flag: 'p' in -p\nFor a container image: ovnd container run\n",
	} {
		if got := ovndCommand(t, strings.Fields(args)...); !strings.Contains(got.err, hint) || got.code == 0 {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestMistypedNames(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /networks", 0, `[{"Name":"ingress"},{"Name":"my_net"}]`)
	n.on("GET /services", 0, `[{"Spec":{"Name":"web"}}]`)
	n.on("DELETE /networks/my_ent", http.StatusNotFound, message("network my_ent not found"))
	n.on("DELETE /networks/other", http.StatusNotFound, message("network other not found"))
	n.on("GET /services/wbe", http.StatusNotFound, message("service wbe not found"))
	for args, want := range map[string]string{
		"network rm my_ent":  "Error response from daemon: network my_ent not found\nDid you mean my_net?\n",
		"network rm other":   "Error response from daemon: network other not found\n",
		"service update wbe": "Error response from daemon: service wbe not found\nDid you mean web?\n",
	} {
		n.run(t, strings.Fields(args)...).want(t, "", want, 1)
	}
	n.on("POST /ovnd/attach", http.StatusNotFound, message("network mynet not found"))
	n.run(t, "run", "--network", "mynet", "true").want(t, "",
		"ovnd: Error response from daemon: network mynet not found\nDid you mean my_net?\n\nRun 'ovnd run --help' for more information\n", 125)
}

// The help text lists only aliases that ovnd has.
func TestAliases(t *testing.T) {
	for args, want := range map[string]string{
		"container ps":   "\nAliases:\n  ovnd container ls, ovnd container list, ovnd container ps, ovnd ps\n",
		"container run":  "Create and run a new container from an image\n\nOptions:",
		"container stop": "\nAliases:\n  ovnd container stop, ovnd stop\n",
		"image rm":       "\nAliases:\n  ovnd image rm, ovnd image remove\n",
		"image pull":     "Download an image from a registry\n\nOptions:",
	} {
		if got := ovndCommand(t, append(strings.Fields(args), "--help")...); !strings.Contains(got.out, want) {
			t.Errorf("%s: %s", args, got.out)
		}
	}
}

func TestHelp(t *testing.T) {
	for _, args := range []string{"network -h", "network ls -h"} {
		name := strings.ReplaceAll(strings.TrimSuffix(args, " -h"), " ", "-") + "-help.txt"
		ovndCommand(t, strings.Fields(args)...).want(t, testdata(t, name), "", 0)
	}
	if got := ovndCommand(t, "-h"); !strings.HasPrefix(got.out, "Usage:  ovnd [OPTIONS] COMMAND\n") || got.code != 0 {
		t.Errorf("%+v", got)
	}
	for _, flag := range []string{"-v", "--version"} {
		if got := ovndCommand(t, flag); !strings.HasPrefix(got.out, "ovnd version ") || strings.Count(got.out, "\n") != 1 || got.code != 0 {
			t.Errorf("%s: %+v", flag, got)
		}
	}
	ovndCommand(t, "network", "--help").want(t, testdata(t, "network-help.txt"), "", 0)
	ovndCommand(t, "network").want(t, "", testdata(t, "network-help.txt"), 0)
	ovndCommand(t, "network", "ls", "--help").want(t, testdata(t, "network-ls-help.txt"), "", 0)
}

// Every command and flag has a help text. Wrapped text fits 80 columns, as in docker.
func TestEveryCommandHasHelp(t *testing.T) {
	cli.EachCommand(newRootCommand(&cli.CLI{}), func(cmd *cobra.Command) {
		if cmd.Short == "" {
			t.Errorf("%s has no short help", cmd.CommandPath())
		}
		for line := range strings.Lines(cmd.UsageString()) {
			if strings.Contains(line, "--") && !strings.Contains(line, "ovnd ") && len(line) > cli.UsualHelp {
				t.Errorf("%s: %d columns: %s", cmd.CommandPath(), len(line), line)
			}
		}
	})
}

func TestUnreachableNode(t *testing.T) {
	const host = "unix:///nonexistent/ovnd.sock"
	const text = `Cannot connect to the ovnd node at unix:///nonexistent/ovnd.sock. Is it running? Start one with "ovnd up".` + "\n"
	for _, args := range []string{
		"network ls", "network create x", "network rm -f x", "network prune -f", "node ls", "node update x",
		"node rm x", "swarm leave", "swarm join-token worker", "events", "status", "down",
	} {
		t.Run(args, func(t *testing.T) {
			ovndCommand(t, append([]string{"-H", host}, strings.Fields(args)...)...).want(t, "", text, 1)
		})
	}
	ovndCommand(t, "-H", host, "network", "inspect", "x").want(t, "[]\n", text, 1)
	ovndCommand(t, "-H", host, "run", "--network", "x", "true").want(t, "", "ovnd: "+text+"\nRun 'ovnd run --help' for more information\n", 125)
	// Information that does not need the node is still shown.
	if got := ovndCommand(t, "-H", host, "version"); !strings.HasPrefix(got.out, "Client: ovnd\n Version: ") || got.err != text || got.code != 1 {
		t.Errorf("version: %+v", got)
	}
}

func TestOutputCannotBeWritten(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	defer full.Close()
	n := newFakeNode(t)
	n.on("GET /networks", 0, networkList)
	var errs bytes.Buffer
	code := program(newRootCommand).execute(t.Context(), &cli.CLI{Out: full, Err: &errs}, []string{"-H", n.host, "network", "ls"})
	result{"", errs.String(), code}.want(t, "", "cannot write the output: write /dev/full: no space left on device\n", 1)
}

// Invalid targets are reported before anything is opened.
func TestInvalidTargets(t *testing.T) {
	for _, args := range [][]string{
		{"forward", "5432", "http://db:80/"},
		{"forward", "5432", "db:0"},
		{"nc", "", "80"},
		{"nc", "http://web", "80"},
		{"nc", "web", "0"},
		{"expose", "api:80/sctp", "3000"},
		{"proxy", "-l", "127.0.0.1:99999"},
	} {
		if r := ovndCommand(t, append([]string{"--state-dir", t.TempDir()}, args...)...); r.code != 1 || strings.Contains(r.err, "ovnd up") {
			t.Errorf("%q: %+v", args, r)
		}
	}
}

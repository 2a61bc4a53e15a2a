//go:build linux

package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	services   = "service create, service update"
	containers = "container run, container update, exec"
	benchmarks = "bench show, bench path, bench scale, bench encap"
	starts     = "up, swarm init, swarm join"
)

// audiences lists the commands in which users meet the messages of a directory and of those below it. A message may
// advise a flag of these commands without naming a command. For any other flag it has to name one, as in
// "ovnd up --image-dir DIR". So a running node's messages cannot advise a bare flag of `up`: users meet them in
// `ovnd compose`, `ovnd test` and `docker`, which have no such flag.
var audiences = map[string]string{
	"api/client":                       containers + ", container rm, flows, image save",
	"internal/apiserver":               containers + ", container rm, flows, image save",
	"bench":                            benchmarks,
	"internal/cluster":                 starts + ", network create",
	"internal/cluster/volumes":         services + ", volume move, volume restore",
	"internal/cluster/spec":            services + ", network create",
	"cmd/ovnd/internal/demo":           "demo",
	"cmd/ovnd/internal/benchmark":      benchmarks,
	"cmd/ovnd/internal/builds":         "build, docker bake",
	"cmd/ovnd/internal/compose":        "docker, docker buildx ls",
	"cmd/ovnd/internal/connect":        "run, forward, expose, proxy, env",
	"cmd/ovnd/internal/docker":         services + ", stack deploy, network create, top, volume ls, volume restore",
	"cmd/ovnd/internal/dockerapi":      "up",
	"cmd/ovnd/internal/guests":         "invite create, up",
	"cmd/ovnd/internal/lifecycle":      "up, doctor, uninstall, swarm join, service update",
	"cmd/ovnd/internal/observe":        "flows, capture, fault, ui, service create",
	"cmd/ovnd/internal/rollout":        services,
	"cmd/ovnd/internal/sandboxed":      "run, attach",
	"cmd/ovnd/internal/stack":          "stack deploy",
	"cmd/ovnd/internal/stackfile":      "stack deploy, test",
	"cmd/ovnd/internal/startup":        "up, doctor, swarm leave",
	"cmd/ovnd/internal/status":         "status",
	"cmd/ovnd/internal/test":           "test, demo, network create",
	"cmd/ovnd/internal/tokenarg":       "up",
	"cmd/ovnd/internal/top":            "top",
	"discovery":                        starts,
	"internal/diagnose/doctor":         "doctor",
	"internal/image":                   "image rm",
	"internal/build":                   "build",
	"internal/cluster/backup":          "swarm backup, volume restore",
	"internal/diagnose":                services + ", network create, run",
	"internal/guest/endpoint":          "network create",
	"internal/guest/endpoint/sessions": "proxy, expose, up",
	"internal/guest":                   "invite create, expose, network create, service create",
	"internal/model":                   services + ", run",
	"internal/label":                   services + ", run",
	"dataplane/lan":                    containers + ", " + services + ", network create",
	"internal/guest/sidecar":           "up",
	"netstack/proxy":                   "forward",
	"node":                             "capture",
	"node/config":                      "up",
	"node/internal/containers":         containers,
	"node/internal/images":             services,
	"node/internal/overlay":            "network create, run, service create",
	"node/internal/proxies":            "proxy, expose",
	"node/internal/workload":           services + ", " + containers + ", network create",
	"internal/model/dockerfields":      services + ", " + containers + ", network create",
	"internal/netplugin":               "network create",
	"internal/sandbox":                 services + ", " + containers,
	"internal/sandbox/internal/netdev": containers + ", attach",
}

var (
	// commandPattern matches a command line up to the end of its quotation or clause. "%s" may be the program.
	commandPattern = regexp.MustCompile("(^\\s*|[\"'`(]|: |&& |\\n\\s*| )(ovnd|docker|%s|%\\[\\d\\]s) ([a-z-][^\"'`\\n;,&|()#]*)")
	// shortCommandPattern matches a command line without the program.
	shortCommandPattern = regexp.MustCompile(`(^ ?|")((?:up|run|ps|status|service create) --)`)
	// otherPattern matches the command lines of other programs, and Dockerfiles' instructions.
	otherPattern = regexp.MustCompile("\\b(curl|my-server|systemctl|systemd-run|podman|nerdctl|prlimit|loginctl|sudo|RUN|ADD|COPY|HEALTHCHECK|(?:start|run) (?:the|its) container with) [^\"'`\\n;,]*")
	flagPattern  = regexp.MustCompile(`(?:^|[\s"'(])--([a-z][a-z0-9-]*[a-z0-9])(?:$|[^a-z0-9%-])`)
	// testVariablePattern matches the advice to give an option to the nodes of `ovnd test`.
	testVariablePattern = regexp.MustCompile(`(OVND_[A-Z_]+)=\S* for "ovnd test"`)
)

// An adviceChecker checks texts against the commands of both names of the program.
type adviceChecker struct{ ovnd, docker *cobra.Command }

func newAdviceChecker() adviceChecker {
	return adviceChecker{newRootCommand(&cli.CLI{}), compose.NewDockerCommand(&cli.CLI{})}
}

// find returns the command that the first words name. If a subcommand does not exist, unknown is its name.
func find(root *cobra.Command, words []string) (cmd *cobra.Command, unknown string) {
	cmd = root
	for i := 0; i < len(words) && cmd.HasSubCommands(); i++ {
		word := strings.TrimRight(words[i], ".:")
		j := slices.IndexFunc(cmd.Commands(), func(c *cobra.Command) bool { return c.Name() == word || c.HasAlias(word) })
		switch {
		case word == "-H" || word == "--host" || word == "--state-dir":
			i++ // its value
		case j >= 0:
			cmd = cmd.Commands()[j]
		case regexp.MustCompile(`^[a-z]+(-[a-z]+)*$`).MatchString(word) && (cmd == root || !takesArguments(cmd)):
			return cmd, word
		default:
			return cmd, ""
		}
	}
	return cmd, ""
}

func takesArguments(cmd *cobra.Command) bool { return strings.Contains(cmd.Use, "FROM") }

func hasFlag(cmd *cobra.Command, name string) bool { return name == "help" || cmd.Flag(name) != nil }

func flagsIn(text string) (names []string) {
	for _, m := range flagPattern.FindAllStringSubmatch(strings.ReplaceAll(text, " ", "  "), -1) {
		names = append(names, m[1])
	}
	return names
}

// check returns what is wrong with the advice in a text, for a user of the audience's commands.
func (a adviceChecker) check(text, audience string) (problems []string) {
	var commands []*cobra.Command
	for line := range strings.SplitSeq(audience, ", ") {
		root, words := a.ovnd, strings.Fields(line)
		if len(words) > 0 && words[0] == "docker" {
			root, words = a.docker, words[1:]
		}
		cmd, unknown := find(root, words)
		if unknown != "" {
			return []string{"its audience has no command " + unknown}
		}
		commands = append(commands, cmd)
	}
	rest := otherPattern.ReplaceAllString(text, "")
	rest = shortCommandPattern.ReplaceAllString(rest, "${1}ovnd $2")
	if subject := flagsIn(rest); len(subject) > 0 && strings.HasPrefix(rest, "--") { // the user has typed it
		rest = strings.TrimPrefix(rest, "--"+subject[0])
	}
	for _, m := range commandPattern.FindAllStringSubmatch(rest, -1) {
		root, isQuoted := a.ovnd, strings.ContainsAny(m[1], "\"'`") && m[2][0] != '%'
		if m[2] == "docker" {
			root = a.docker
		}
		line, _, _ := strings.Cut(m[3], " -- ") // the user's own command follows
		cmd, unknown := find(root, strings.Fields(line))
		if unknown != "" && isQuoted {
			problems = append(problems, fmt.Sprintf("%q has no command %s", cmd.CommandPath(), unknown))
		}
		if cmd == root {
			continue // a sentence about ovnd
		}
		commands = append(commands, cmd) // the text may go on about it
		rest = strings.Replace(rest, m[3], "", 1)
		for _, name := range flagsIn(line) {
			if !hasFlag(cmd, name) {
				problems = append(problems, fmt.Sprintf("%q has no flag --%s", cmd.CommandPath(), name))
			}
		}
	}
	for _, name := range flagsIn(rest) {
		if !slices.ContainsFunc(commands, func(cmd *cobra.Command) bool { return hasFlag(cmd, name) }) {
			problems = append(problems, fmt.Sprintf("--%s is no flag of [%s]: name its command", name, audience))
		}
	}
	for _, m := range testVariablePattern.FindAllStringSubmatch(text, -1) {
		option := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(m[1], "OVND_"), "_", "-"))
		if option != "log-level" && !startup.ForTests.Has(cli.Find(a.ovnd, "up").Flag(option)) {
			problems = append(problems, m[1]+` does not reach the nodes of "ovnd test"`)
		}
	}
	return problems
}

func audienceOf(dir string) string {
	for ; dir != "."; dir = filepath.Dir(dir) {
		if commands, ok := audiences[dir]; ok {
			return commands
		}
	}
	return ""
}

// textOf returns the text of a string literal, or of a sum with such literals. Other parts become "%v".
func textOf(e ast.Expr) (text string, ok bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		left, isLeft := textOf(e.X)
		right, isRight := textOf(e.Y)
		return left + right, e.Op == token.ADD && (isLeft || isRight)
	case *ast.CallExpr:
		if f, ok := e.Fun.(*ast.SelectorExpr); ok && f.Sel.Name == "RestartWith" {
			option, _ := textOf(e.Args[0])
			return model.RestartWith(option, "VALUE"), true
		}
	}
	return "%v", false
}

// eachText calls f for each string with several words in the product's sources.
func eachText(t *testing.T, f func(at token.Position, text string)) {
	t.Helper()
	files, repository := token.NewFileSet(), os.DirFS("../..")
	err := fs.WalkDir(repository, ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && slices.Contains([]string{".git", "lab", "testdata", "testutil", "tools", "packaging"}, entry.Name()) {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := fs.ReadFile(repository, path)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			e, _ := n.(ast.Expr)
			text, ok := textOf(e)
			if isScript := strings.HasPrefix(text, "set -e"); ok && strings.Contains(text, " ") && !isScript {
				f(files.Position(n.Pos()), text)
			}
			return !ok
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestAdvice checks that each command and flag in an error, a warning, a finding of doctor or a help text exists
// where the user meets it. TestRemediesOfUp of node/e2e follows advice for real.
func TestAdvice(t *testing.T) {
	a, withAdvice := newAdviceChecker(), 0
	eachText(t, func(at token.Position, text string) {
		if len(flagsIn(text)) > 0 || strings.Contains(text, `"ovnd `) {
			withAdvice++
		}
		for _, problem := range a.check(text, audienceOf(filepath.Dir(at.Filename))) {
			t.Errorf("%s:%d: %s: %.200q", at.Filename, at.Line, problem, text)
		}
	})
	t.Logf("%d texts name a flag or quote a command", withAdvice)
}

func TestAdviceCheckerFindsMistakes(t *testing.T) {
	a := newAdviceChecker()
	for text, want := range map[string]string{
		`use a state directory or --image-dir on a local disk`: "--image-dir is no flag",
		`run "ovnd up --subnet 10.0.0.0/24"`:                   `"ovnd up" has no flag --subnet`,
		`then: %s service update --replica 2`:                  "has no flag --replica",
		`remove it with "ovnd network delete"`:                 "has no command delete",
		`see 'docker container prun'`:                          "has no command prun",
		`set OVND_IMAGE_DIR=DIR for "ovnd test"`:               "does not reach",
		`ovnd cannot do that: add --no-cache, or "ovnd down"`:  "",
	} {
		if got := strings.Join(a.check(text, "build"), "; "); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

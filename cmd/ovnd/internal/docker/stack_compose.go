package docker

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/docker/cli/cli/streams"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"
)

// A mapping is a YAML mapping of a stack file.
type mapping = map[string]any

// A translation turns what Compose accepts into what Docker's stack commands read.
type translation struct {
	changed bool
	notes   []string // for the user
}

func (t *translation) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(t.notes, text) {
		t.notes = append(t.notes, text)
	}
}

// quotable are the numbers and booleans of a service that Compose also accepts in quotes. "*" is each element.
var quotable = []string{
	"deploy.replicas", "deploy.placement.max_replicas_per_node", "deploy.restart_policy.max_attempts",
	"deploy.update_config.parallelism", "deploy.update_config.max_failure_ratio",
	"deploy.rollback_config.parallelism", "deploy.rollback_config.max_failure_ratio",
	"healthcheck.retries", "healthcheck.disable", "ports.*.target", "ports.*.published", "ulimits.*", "ulimits.*.soft", "ulimits.*.hard",
	"oom_score_adj", "init", "privileged", "read_only", "stdin_open", "tty", "volumes.*.read_only",
}

// file translates a stack file in place.
func (t *translation) file(content mapping) error {
	if _, ok := content["name"].(string); ok { // Compose's project; the command names the stack
		delete(content, "name")
		t.changed = true
	}
	services, _ := content["services"].(mapping)
	for _, name := range slices.Sorted(maps.Keys(services)) {
		service, _ := services[name].(mapping)
		for _, path := range quotable {
			replaceAt(service, strings.Split(path, "."), t.unquote)
		}
		replaceAt(service, []string{"deploy", "resources", "*", "cpus"}, t.quote)
		replaceAt(service, []string{"depends_on"}, t.dependencies)
		if err := t.hostAddresses(name, service); err != nil {
			return fmt.Errorf("services.%s.ports: %w", name, err)
		}
	}
	return nil
}

// replaceAt replaces the values at a path below node by what f makes of them, and returns node.
func replaceAt(node any, path []string, f func(any) any) any {
	if len(path) == 0 {
		return f(node)
	}
	switch n := node.(type) {
	case mapping:
		for key, value := range n {
			if path[0] == key || path[0] == "*" {
				n[key] = replaceAt(value, path[1:], f)
			}
		}
	case []any:
		for i, value := range n {
			if path[0] == "*" {
				n[i] = replaceAt(value, path[1:], f)
			}
		}
	}
	return node
}

func (t *translation) unquote(value any) any {
	var parsed any
	if text, ok := value.(string); !ok || yaml.Unmarshal([]byte(text), &parsed) != nil {
		return value
	}
	switch parsed.(type) {
	case int, float64, bool:
		t.changed = true
		return parsed
	}
	return value
}

func (t *translation) quote(value any) any {
	switch value.(type) {
	case int, float64:
		t.changed = true
		return fmt.Sprint(value)
	}
	return value
}

// dependencies returns the short form of depends_on.
func (t *translation) dependencies(value any) any {
	long, ok := value.(mapping)
	if !ok {
		return value
	}
	t.changed = true
	t.note("depends_on has no effect in a swarm: all services start at once, and a task that fails is started again")
	short := []any{}
	for _, name := range slices.Sorted(maps.Keys(long)) {
		short = append(short, name)
	}
	return short
}

// translateFiles makes a command read the translations of its stack files, all from standard input: they may
// have passwords. Call done after the command.
func (d *dockerCLI) translateFiles(cmd *cobra.Command, files stackFiles) (done func(), err error) {
	var t translation
	in := &successiveFiles{before: func() {}}
	for _, file := range files {
		var text []byte
		if err = t.file(file.Config); err == nil {
			text, err = yaml.Marshal(file.Config)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file.Filename, err)
		}
		in.texts = append(in.texts, text)
	}
	flag := cmd.Flags().Lookup("compose-file").Value.(pflag.SliceValue)
	if !t.changed && !slices.ContainsFunc(flag.GetSlice(), isUsedUp) {
		return in.before, nil
	}
	d.c.Warn(t.notes)
	// Relative paths begin beside the first file, and for standard input in the working directory. The
	// command asks for that before it reads.
	home, err := os.Getwd()
	if err == nil {
		err = os.Chdir(filepath.Dir(flag.GetSlice()[0]))
	}
	if err != nil {
		return nil, err
	}
	in.before = sync.OnceFunc(func() { _ = os.Chdir(home) }) // if it is gone, no path below it works anyway
	d.in = streams.NewIn(io.NopCloser(in))
	return in.before, flag.Replace(slices.Repeat([]string{"-"}, len(files)))
}

// isUsedUp reports whether a stack file cannot be read a second time.
func isUsedUp(path string) bool {
	info, err := os.Stat(path)
	return path == "-" || err != nil || !info.Mode().IsRegular()
}

// successiveFiles is a reader that returns io.EOF after each of its texts, and then goes on.
type successiveFiles struct {
	texts  [][]byte
	before func() // each read
}

func (s *successiveFiles) Read(p []byte) (int, error) {
	s.before()
	if len(s.texts) == 0 {
		return 0, io.EOF
	}
	if len(s.texts[0]) == 0 {
		s.texts = s.texts[1:]
		return 0, io.EOF
	}
	n := copy(p, s.texts[0])
	s.texts[0] = s.texts[0][n:]
	return n, nil
}

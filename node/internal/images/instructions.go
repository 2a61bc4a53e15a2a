package images

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/frontend/dockerfile/shell"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/sys/signal"
)

// ApplyInstructions applies instructions of a Dockerfile that change no files, as in
// `docker commit --change`. They can use the variables of the configuration.
func ApplyInstructions(c *v1.Config, lines []string) error {
	if len(lines) == 0 {
		return nil
	}
	parsed, err := parser.Parse(strings.NewReader(strings.Join(lines, "\n")))
	if err != nil {
		return err
	}
	a := applier{config: c, words: shell.NewLex(parsed.EscapeToken)}
	for _, node := range parsed.AST.Children {
		instruction, err := instructions.ParseCommand(node)
		if err == nil {
			err = a.apply(instruction)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", node.Original, err)
		}
	}
	return nil
}

// An applier applies instructions to the configuration of an image.
type applier struct {
	config *v1.Config
	words  *shell.Lex
	hasCmd bool // an instruction has set the command
}

func (a *applier) apply(instruction instructions.Command) error {
	env := shell.EnvsFromSlice(a.config.Env)
	if i, ok := instruction.(instructions.SupportsSingleWordExpansion); ok {
		if err := i.Expand(func(word string) (string, error) {
			s, _, err := a.words.ProcessWord(word, env)
			return s, err
		}); err != nil {
			return err
		}
	}
	c := a.config
	switch i := instruction.(type) {
	case *instructions.CmdCommand:
		c.Cmd, a.hasCmd = commandOf(c, i.ShellDependantCmdLine), true
	case *instructions.EntrypointCommand:
		c.Entrypoint = commandOf(c, i.ShellDependantCmdLine)
		if !a.hasCmd {
			c.Cmd = nil // it was for the old entrypoint
		}
	case *instructions.EnvCommand:
		for _, kv := range i.Env {
			c.Env = SetVariable(c.Env, kv.Key+"="+kv.Value)
		}
	case *instructions.LabelCommand:
		for _, kv := range i.Labels {
			set(&c.Labels, kv.Key, kv.Value)
		}
	case *instructions.UserCommand:
		c.User = i.User
	case *instructions.WorkdirCommand:
		if !path.IsAbs(i.Path) {
			i.Path = path.Join("/", c.WorkingDir, i.Path)
		}
		c.WorkingDir = path.Clean(i.Path)
	case *instructions.StopSignalCommand:
		_, err := signal.ParseSignal(i.Signal)
		c.StopSignal = i.Signal
		return err
	case *instructions.ExposeCommand:
		return a.expose(i.Ports, env)
	case *instructions.VolumeCommand:
		for _, dir := range i.Volumes {
			if dir == "" {
				return errors.New("the path of a volume is empty")
			}
			set(&c.Volumes, dir, struct{}{})
		}
	case *instructions.OnbuildCommand:
		c.OnBuild = append(c.OnBuild, i.Expression)
	case *instructions.HealthCheckCommand:
		h := i.Health
		if h.StartInterval != 0 {
			return errors.New("HEALTHCHECK --start-interval cannot be stored, so give the container --health-start-interval")
		}
		c.Healthcheck = &v1.HealthConfig{Test: h.Test, Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod, Retries: h.Retries}
	default:
		return fmt.Errorf("%s is not a valid change command", instruction.Name())
	}
	return nil
}

// expose adds ports, such as 80, 53/udp and 8000-8010.
func (a *applier) expose(words []string, env shell.EnvGetter) error {
	for _, word := range words {
		ranges, err := a.words.ProcessWords(word, env)
		if err != nil {
			return err
		}
		for _, s := range ranges {
			ports, err := network.ParsePortRange(s)
			if err != nil {
				return err
			}
			for port := range ports.All() {
				set(&a.config.ExposedPorts, port.String(), struct{}{})
			}
		}
	}
	return nil
}

func set[V any](m *map[string]V, key string, value V) {
	if *m == nil {
		*m = make(map[string]V)
	}
	(*m)[key] = value
}

// commandOf returns a command: a list, or a line for the image's shell.
func commandOf(c *v1.Config, line instructions.ShellDependantCmdLine) []string {
	if !line.PrependShell {
		return line.CmdLine
	}
	shell := c.Shell
	if len(shell) == 0 {
		shell = []string{"/bin/sh", "-c"}
	}
	return slices.Concat(shell, line.CmdLine)
}

// SetVariable returns env with NAME=VALUE added, in place of an earlier value.
func SetVariable(env []string, kv string) []string {
	name, _, _ := strings.Cut(kv, "=")
	env = slices.DeleteFunc(slices.Clone(env), func(old string) bool { return strings.HasPrefix(old, name+"=") })
	return append(env, kv)
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/model"
)

// Exit codes, as Docker's.
const (
	ExitFailed        = 1
	exitBadFormat     = 64  // the template of --format is wrong
	ExitNotExecutable = 126 // `run` cannot execute its command
	ExitNotFound      = 127 // `run` did not find its command
	ExitOwnFailure    = 125 // a flag is wrong, or `run` failed before its command started
)

// An ExitError is an error with an exit code of its own. Its text is printed
// unless it is empty.
type ExitError struct {
	Code int
	Text string
}

// Exit returns an [ExitError].
func Exit(code int, text string) error { return &ExitError{code, text} }

func (e *ExitError) Error() string { return e.Text }

// WithoutDaemon returns the text of a node's error without Docker's introduction.
func WithoutDaemon(err error) string {
	return strings.TrimPrefix(WithoutGRPC(err.Error()), "Error response from daemon: ")
}

// grpcPrefix is what gRPC puts in front of SwarmKit's error messages.
var grpcPrefix = regexp.MustCompile(`rpc error: code = \w+ desc = `)

// WithoutGRPC removes gRPC's codes from a message.
func WithoutGRPC(text string) string { return grpcPrefix.ReplaceAllString(text, "") }

// Explain returns the text that the user sees for err.
func (c *CLI) Explain(err error) string {
	if refusal := c.refusal.Load(); refusal != nil { // Docker's client takes it for a node that does not answer
		return c.ForThisNode((*refusal).Error())
	}
	if text, ok := c.explainSSH(err.Error()); ok {
		return text
	}
	if !errors.Is(err, ovnd.ErrNoNode) && !c.engine().IsUnreachable(err) {
		text := WithoutGRPC(err.Error())
		if !c.AsDocker {
			text = InOwnName(text)
		}
		return c.ForThisNode(text)
	}
	host, hostErr := c.APIHost()
	if hostErr != nil {
		return hostErr.Error()
	}
	switch {
	case IsSSH(host):
		return fmt.Sprintf("Cannot connect to the ovnd node at %s: %v", host, err)
	case c.AsDocker && host == os.Getenv("DOCKER_HOST"):
		return fmt.Sprintf("Cannot connect to %s, which DOCKER_HOST names. This docker is ovnd: unset DOCKER_HOST, and it starts a node of its own.", host)
	case c.Small:
		return fmt.Sprintf(`No guest is running here. Start one with "%s up".`, c.Program())
	case c.GuestOnly():
		return fmt.Sprintf(`No guest is running here. Start one with "%s up", or manage a swarm with "ovnd -H ssh://user@server".`, c.Program())
	}
	if paths, err := c.Paths(); err == nil && !c.HostGiven() {
		if dir := paths.LostRuntimeDir(); dir != "" {
			return fmt.Sprintf(`The node runs, but the directory of its sockets, %s, was removed, as at a logout. `+
				`Log in again, or run "loginctl enable-linger". The node then creates its sockets again.`, dir)
		}
	}
	return fmt.Sprintf(`Cannot connect to the ovnd node at %s. Is it running? Start one with "%s up".`, host, c.Program())
}

// quotedCommands replaces Docker's name in the command lines of a text.
var quotedCommands = strings.NewReplacer(`"docker `, `"ovnd `, "`docker ", "`ovnd ")

// InOwnName returns a text of the node with ovnd's name in the command lines: the node speaks
// to both programs.
func InOwnName(text string) string { return quotedCommands.Replace(text) }

// ownCommands matches the commands of a remedy that act on the node which gives it.
var ownCommands = regexp.MustCompile("([\"`]|: )ovnd ((?:up|down|swarm (?:init|join|leave|unlock))[ \"`])")

// ForThisNode adds --state-dir to the commands in a node's text: typed without it, they would act on
// another node.
func (c *CLI) ForThisNode(text string) string {
	if c.StateDir == "" || IsSSH(c.Host) {
		return text
	}
	return ownCommands.ReplaceAllString(text, "${1}"+strings.ReplaceAll(c.Program(), "$", "$$")+" ${2}")
}

// listTimeout limits the request for names that may be meant.
const listTimeout = 2 * time.Second

// SuggestName returns a hint if a message is about a network or service that does not exist,
// and one with a similar name does. A message has one hint only.
func (c *CLI) SuggestName(ctx context.Context, message string) string {
	missing, ok := model.DecodeNotFound(message)
	if !ok || strings.Contains(message, "Did you mean ") {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	list := c.engine().ServiceNames
	if missing.Kind == model.KindNetwork {
		list = c.engine().NetworkNames
	}
	names, _ := list(ctx)                                                          // on an error there is nothing to suggest
	if missing.Kind == model.KindNetwork && slices.Contains(names, missing.Name) { // not found among the swarm's
		return fmt.Sprintf("\n%s is a local network of this node, which only containers can use: services need one of driver overlay", missing.Name)
	}
	return Suggest(missing.Name, "", names)
}

// ExitWith ends the command with the exit status of another.
func ExitWith(code int) error {
	if code == 0 {
		return nil
	}
	return Exit(code, "")
}

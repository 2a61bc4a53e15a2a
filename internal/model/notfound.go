package model

import (
	"fmt"
	"regexp"

	cerrdefs "github.com/containerd/errdefs"
)

// The kinds of objects that a [NotFoundError] names.
const (
	KindNetwork = "network"
	KindService = "service"
)

// A NotFoundError says that no network or service has a name. It has the class "not found".
type NotFoundError struct {
	Kind, Name string
	Detail     string // follows the message, with its own punctuation
}

func (e NotFoundError) Error() string {
	return fmt.Sprintf("%s %s not found%s", e.Kind, e.Name, e.Detail)
}

// Unwrap returns the class of e.
func (NotFoundError) Unwrap() error { return cerrdefs.ErrNotFound }

// notFoundText matches a [NotFoundError], and the two forms that Docker's commands have for it.
var notFoundText = regexp.MustCompile(`\b(network|service) (\S+) not found|no such (?:task or )?(service): (\S+)`)

// DecodeNotFound returns kind and name of the [NotFoundError] in a message. Docker's API carries an
// error as text, and Docker's commands print some errors instead of returning them.
func DecodeNotFound(message string) (e NotFoundError, ok bool) {
	found := notFoundText.FindStringSubmatch(message)
	switch {
	case found == nil:
		return e, false
	case found[1] != "":
		return NotFoundError{Kind: found[1], Name: found[2]}, true
	}
	return NotFoundError{Kind: found[3], Name: found[4]}, true
}

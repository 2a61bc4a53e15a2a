package server

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"

	control "github.com/moby/buildkit/api/services/control"
	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/image"
)

// maxHeld limits the text that a quiet build keeps for the case that it fails, in bytes.
const maxHeld = 64 << 10

// A message is an object of the response to POST /build.
type message struct {
	Stream      string       `json:"stream,omitempty"`
	ID          string       `json:"id,omitempty"`
	Aux         any          `json:"aux,omitempty"`
	Error       string       `json:"error,omitempty"`
	ErrorDetail *errorDetail `json:"errorDetail,omitempty"`
}

type errorDetail struct {
	Code    int    `json:"code,omitempty"` // the exit status of a step
	Message string `json:"message"`
}

// An output writes the response to POST /build.
type output struct {
	w     http.ResponseWriter
	quiet bool
	trace bool // the client shows BuildKit's progress itself

	mu    sync.Mutex
	begun bool            // the status has been sent
	held  string          // the end of a quiet build's text
	shown map[string]bool // steps, by digest
}

func newOutput(w http.ResponseWriter, quiet, trace bool) *output {
	return &output{w: w, quiet: quiet, trace: trace, shown: make(map[string]bool)}
}

func (o *output) sendLocked(m message) {
	o.begun = true
	o.w.Header().Set("Content-Type", "application/json")
	b, _ := json.Marshal(m)                     // it is plain data
	_, _ = o.w.Write(append(b, "\r\n"...))      // a client that has gone ends the build
	_ = http.NewResponseController(o.w).Flush() // the same
}

func (o *output) printLocked(text string) {
	if !o.quiet {
		o.sendLocked(message{Stream: text})
		return
	}
	o.held += text
	o.held = o.held[max(0, len(o.held)-maxHeld):]
}

// stepName matches the frontend's names of steps, such as "[build 2/5] RUN make".
var stepName = regexp.MustCompile(`(?s)^\[(?:[^\]]*? )?\s*(\d+/\d+)\] (.*)$`)

// report implements [build.Client.Report]. Its text is that of Docker's classic builder, which clients parse.
func (o *output) report(status *control.StatusResponse) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.trace {
		if b, err := status.MarshalVT(); err == nil { // a quiet client shows it after a failure
			o.sendLocked(message{ID: "moby.buildkit.trace", Aux: b})
		}
		return
	}
	for _, v := range status.Vertexes {
		step := stepName.FindStringSubmatch(v.Name)
		switch {
		case o.shown[v.Digest]:
		case step != nil:
			o.printLocked(fmt.Sprintf("Step %s : %s", step[1], step[2]))
			o.printLocked("\n")
			if v.Cached {
				o.printLocked(" ---> Using cache\n")
			}
		case strings.HasPrefix(v.Name, "WARNING"):
			o.printLocked(v.Name + "\n")
		}
		o.shown[v.Digest] = true
	}
	for _, l := range status.Logs {
		if l.Stream == build.Stderr {
			o.printLocked("\x1b[91m" + string(l.Msg) + "\x1b[0m") // in red, by which clients tell the streams apart
		} else {
			o.printLocked(string(l.Msg))
		}
	}
}

// fail reports an error: by the status while that is possible, as Docker does for a bad Dockerfile.
func (o *output) fail(err error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.begun && o.held == "" {
		return errdefs.InvalidParameter(err)
	}
	if o.held != "" {
		o.sendLocked(message{Stream: o.held})
	}
	detail := &errorDetail{Message: err.Error()}
	if exit, ok := errors.AsType[*build.ExitError](err); ok && !o.trace { // clients look for the classic builder's words
		classic := fmt.Sprintf("The command '%s' returned a non-zero code: %d", exit.Command, exit.Status)
		detail = &errorDetail{Code: exit.Status, Message: strings.Replace(err.Error(), exit.Error(), classic, 1)}
	}
	o.sendLocked(message{Error: detail.Message, ErrorDetail: detail})
	return nil
}

// succeed reports the image. id is empty if the build has made none.
func (o *output) succeed(id string, names []string) {
	const shortID = 12
	o.mu.Lock()
	defer o.mu.Unlock()
	result := map[string]string{"ID": id}
	switch {
	case id == "":
	case o.quiet:
		o.sendLocked(message{Stream: id + "\n"})
	case o.trace:
		o.sendLocked(message{ID: "moby.image.id", Aux: result})
	default:
		o.sendLocked(message{Aux: result})
		o.printLocked("Successfully built " + strings.TrimPrefix(id, "sha256:")[:shortID] + "\n")
		for _, name := range names {
			if n, err := image.ParseName(name); err == nil {
				o.printLocked("Successfully tagged " + image.Familiar(n.String()) + "\n")
			}
		}
	}
}

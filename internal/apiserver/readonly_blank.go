package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/model"
)

// This file removes from an answer what a read-only client must not learn. It works on the JSON, because the types differ
// between versions of the API, and another node may have written the answer.

// confidential has the fields that are blanked wherever they occur, as NAME or PARENT.NAME.
var confidential = map[string]bool{
	// The swarm's credentials, and the content of secrets and configs.
	"JoinTokens": true, "SigningCAKey": true, "Spec.Data": true,
	// Commands have passwords as arguments. Health checks may print them.
	"Args": true, "Cmd": true, "Command": true, "Entrypoint": true, "OnBuild": true, "Test": true, "Health.Log": true,
	// The options of volumes and log drivers, and the URLs of proxies, have passwords too.
	"Options": true, "LogConfig.Config": true, "CredentialSpec": true, "HttpProxy": true, "HttpsProxy": true,
}

// blanked returns a handler whose answer lacks the confidential fields, and the values of environment variables.
func blanked(serve httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		var answer any
		status, err := fetchJSON(ctx, serve, r, vars, &answer)
		if err != nil {
			return err
		}
		blank("", answer)
		return httputils.WriteJSON(w, status, answer)
	}
}

// onlyProxyConfig returns a handler that inspects only the configs which their label dedicates to a reverse proxy.
func onlyProxyConfig(serve httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		var config swarm.Config
		status, err := fetchJSON(ctx, serve, r, vars, &config)
		if err != nil {
			return err
		}
		if !model.IsProxyConfig(config.Spec.Labels) {
			return refuseReadOnly(ctx, w, r, vars)
		}
		return httputils.WriteJSON(w, status, config)
	}
}

// blank changes decoded JSON in place. name is that of the field which has the value.
func blank(name string, value any) {
	switch value := value.(type) {
	case []any:
		for i, element := range value {
			if variable, ok := element.(string); ok && name == "Env" {
				variable, _, _ = strings.Cut(variable, "=")
				value[i] = variable + "="
			}
			blank(name, element)
		}
	case map[string]any:
		for field, content := range value {
			switch {
			case field == "Labels": // users choose its keys
			case name == "Networks": // and the names of networks
				blank("", content)
			case confidential[field], confidential[name+"."+field]:
				value[field] = emptyLike(content)
			default:
				blank(field, content)
			}
		}
	}
}

// emptyLike returns the empty value of the same JSON type, because not all clients accept null.
func emptyLike(value any) any {
	switch value.(type) {
	case string:
		return ""
	case []any:
		return []any{}
	case map[string]any:
		return map[string]any{}
	}
	return nil
}

// fetchJSON decodes the answer of a handler. An answer of another form is an error, so nothing passes unchecked.
func fetchJSON(ctx context.Context, serve httputils.APIFunc, r *http.Request, vars map[string]string, into any) (status int, err error) {
	answer := &heldAnswer{header: make(http.Header), status: http.StatusOK}
	if err := serve(ctx, answer, r, vars); err != nil {
		return 0, err
	}
	decoder := json.NewDecoder(&answer.Buffer)
	decoder.UseNumber() // a float64 would round the large ones
	if err := decoder.Decode(into); err != nil {
		return 0, fmt.Errorf("check the answer for a read-only socket: %w", err)
	}
	return answer.status, nil
}

// A heldAnswer is an [http.ResponseWriter] that sends nothing.
type heldAnswer struct {
	bytes.Buffer
	header http.Header
	status int
}

func (a *heldAnswer) Header() http.Header    { return a.header }
func (a *heldAnswer) WriteHeader(status int) { a.status = status }
func (*heldAnswer) Flush()                   {}

// withoutCommand removes the command from the events of an exec.
func withoutCommand(m events.Message) events.Message {
	for _, action := range []events.Action{events.ActionExecCreate, events.ActionExecStart} {
		if strings.HasPrefix(string(m.Action), string(action)) {
			m.Action = action
		}
	}
	return m
}

package apicore

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/common"
	"github.com/moby/moby/v2/daemon/server/httpstatus"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/errdefs"
)

// Invalid returns an error of class invalid argument, HTTP status 400.
func Invalid(format string, args ...any) error {
	return errdefs.InvalidParameter(fmt.Errorf(format, args...))
}

// answerError sends the error of a route. "Not implemented" and "not a manager" are
// ordinary responses: only status 500 is logged as a failure.
func answerError(log *slog.Logger, w http.ResponseWriter, r *http.Request, err error) {
	if r.Context().Err() != nil {
		log.Debug("api client disconnected", "method", r.Method, "path", r.URL.Path, "error", err)
		return
	}
	if _, ok := errors.AsType[IncompleteError](err); ok {
		log.Error("api response is incomplete", "method", r.Method, "path", r.URL.Path, "error", err)
		panic(http.ErrAbortHandler) // closes the connection, so that the client notices
	}
	status := ErrorStatus(err)
	if status == http.StatusInternalServerError {
		log.Error("api request failed", "method", r.Method, "path", r.URL.Path, "error", err)
	}
	WriteError(w, status, err.Error())
}

// An IncompleteError is an error after the body of the response has begun.
type IncompleteError struct{ Err error }

func (e IncompleteError) Error() string { return e.Err.Error() }

// ErrorStatus returns the HTTP status for an error. It adds two classes to moby's
// mapping, which knows them as gRPC codes only.
func ErrorStatus(err error) int {
	switch {
	case cerrdefs.IsAlreadyExists(err):
		return http.StatusConflict
	case cerrdefs.IsFailedPrecondition(err):
		return http.StatusBadRequest
	}
	return httpstatus.FromError(err)
}

// WriteError writes an error response in Docker's format.
func WriteError(w http.ResponseWriter, status int, message string) {
	_ = httputils.WriteJSON(w, status, &common.ErrorResponse{Message: message}) // it fails if the client has disconnected
}

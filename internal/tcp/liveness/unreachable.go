package liveness

import "errors"

// A failed dial costs the server nothing, so the client can repeat the dial within [MaxPause]. A failed handshake has
// cost the server some work, and may need longer pauses. This file tells the two apart, also for an attempt that has
// tried several addresses and proxies.

type (
	answered    struct{ error }
	unreachable struct{ error }
)

func (e answered) Unwrap() error    { return e.error }
func (e unreachable) Unwrap() error { return e.error }

// Answered marks the error of a handshake on an open connection. It keeps the text, and returns nil for nil.
func Answered(err error) error {
	if err == nil {
		return nil
	}
	return answered{err}
}

// Classify marks the error of a whole attempt for [IsUnreachable], unless the error wraps a result of [Answered]. It keeps the text.
func Classify(err error) error {
	if _, ok := errors.AsType[answered](err); ok || err == nil {
		return err
	}
	return unreachable{err}
}

// IsUnreachable reports whether an attempt has opened no connection.
func IsUnreachable(err error) bool {
	_, ok := errors.AsType[unreachable](err)
	return ok
}

package bench

import (
	"context"
	"encoding/json"

	"github.com/ovnd/ovnd/bench/traffic"
)

// A transferRole uploads or downloads on command, and answers with a [traffic.TransferResult] in JSON.
type transferRole struct {
	spec     traffic.TransferSpec
	library  *librarySpec // nil: the kernel's sockets
	transfer *traffic.Transfer
}

func (r *transferRole) run(ctx context.Context, ready func()) error {
	serve := func(dial traffic.DialFunc) (err error) {
		if r.transfer, err = traffic.NewTransfer(ctx, r.spec, dial); err != nil {
			return err
		}
		defer r.transfer.Close()
		ready()
		<-ctx.Done()
		return nil
	}
	if r.library == nil {
		return serve(nil)
	}
	return r.library.with(ctx, serve)
}

func (r *transferRole) do(ctx context.Context, _ []string) (reply, error) {
	result, err := r.transfer.Run(ctx)
	if err != nil {
		return reply{}, err
	}
	text, err := json.Marshal(result)
	return reply{Text: string(text)}, err
}

func (*transferRole) counters() traffic.Counters { return traffic.Counters{} }

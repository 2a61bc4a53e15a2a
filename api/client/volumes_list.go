package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ovnd/ovnd/api/types"
)

// Volumes lists the node's volumes. A manager adds the volumes of services on other nodes.
func (c *Client) Volumes(ctx context.Context, req types.VolumeRequest) (types.VolumeReport, error) {
	query := url.Values{"name": {req.Name}, "node": {req.Node}, "sizes": {strconv.FormatBool(req.Sizes)}, "filters": {encodeFilters(req.Filters)}}
	return call[types.VolumeReport](ctx, c, http.MethodGet, "/ovnd/volumes?"+query.Encode(), nil)
}

// RemoveVolume deletes a volume on a node. If node is empty, a manager finds the node, and refuses a name that several
// nodes have.
func (c *Client) RemoveVolume(ctx context.Context, name, node string) error {
	_, err := call[struct{}](ctx, c, http.MethodDelete, "/ovnd/volumes?"+url.Values{"name": {name}, "node": {node}}.Encode(), nil)
	return err
}

// PruneVolumes deletes unused volumes of the node itself. The filters are those of Docker's API.
func (c *Client) PruneVolumes(ctx context.Context, filters map[string]map[string]bool) (types.VolumePruneReport, error) {
	return call[types.VolumePruneReport](ctx, c, http.MethodPost, "/volumes/prune?"+url.Values{"filters": {encodeFilters(filters)}}.Encode(), nil)
}

func encodeFilters(filters map[string]map[string]bool) string {
	if len(filters) == 0 {
		return ""
	}
	text, _ := json.Marshal(filters) // such a map always encodes
	return string(text)
}

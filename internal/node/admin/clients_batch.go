package admin

import (
	"net/http"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// A client batch is a page of clients in a binary encoding. Peers and the command line use it,
// because JSON would take most of the time of a long list. Each client is a length-prefixed record,
// so a later version can append fields.

// clientBatchSize is the number of clients in a batch for the command line.
const clientBatchSize = 4000

func (a *api) writeClientBatch(w http.ResponseWriter, r *http.Request, in *struct {
	ClientQuery
	After string `query:"after" doc:"Only clients whose client ID sorts after this one."`
}) {
	page, err := a.findClients(r.Context(), &in.ClientQuery, in.After, clientBatchSize)
	if err != nil {
		f := a.toFailure(r.Context(), err)
		writeJSON(w, f.Status, f)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	w.WriteHeader(http.StatusOK)
	_, _ = w.Write(adminapi.EncodeClientBatch(&page)) // the client may have disconnected
}

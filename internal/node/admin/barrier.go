package admin

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// changeBarrier holds back a successful response until the change is in effect on all linked nodes.
// See docs/design/admin-changes.md.
type changeBarrier struct {
	http.ResponseWriter
	api     *api
	request *http.Request
	passed  bool // the status has been written; owned by the request's goroutine

	mu          sync.Mutex
	unconfirmed []string // see noteUnconfirmed
}

type barrierContextKey struct{}

// barrierMiddleware puts a changeBarrier in front of the response.
func (a *api) barrierMiddleware(ctx huma.Context, next func(huma.Context)) {
	if a.Member == nil {
		next(ctx)
		return
	}
	r, w := humago.Unwrap(ctx)
	b := &changeBarrier{ResponseWriter: w, api: a, request: r}
	r = r.WithContext(context.WithValue(r.Context(), barrierContextKey{}, b))
	next(humago.NewContext(ctx.Operation(), r, b))
}

// noteUnconfirmed records nodes that missed a change which does not pass through the catalog. It
// does nothing if the request has no barrier, and is safe for concurrent use.
func noteUnconfirmed(ctx context.Context, nodes ...string) {
	if b, ok := ctx.Value(barrierContextKey{}).(*changeBarrier); ok {
		b.add(nodes)
	}
}

// add records unconfirmed nodes, and returns all of them, sorted.
func (b *changeBarrier) add(nodes []string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unconfirmed = append(b.unconfirmed, nodes...)
	return slices.Compact(slices.Sorted(slices.Values(b.unconfirmed)))
}

// WriteHeader implements http.ResponseWriter. For a 2xx status, it first waits for the nodes.
func (b *changeBarrier) WriteHeader(status int) {
	if !b.passed && status/100 == 2 {
		nodes := b.add(b.api.Replicas.AwaitNodes(b.request.Context()))
		if len(nodes) > 0 {
			b.Header().Set(adminapi.UnconfirmedHeader, strings.Join(nodes, ", "))
			b.api.Log.Warn("nodes did not confirm an admin change", "request", b.request.Pattern, "nodes", nodes)
		}
	}
	b.passed = true
	b.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (b *changeBarrier) Write(body []byte) (int, error) {
	if !b.passed {
		b.WriteHeader(http.StatusOK)
	}
	return b.ResponseWriter.Write(body)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (b *changeBarrier) Unwrap() http.ResponseWriter { return b.ResponseWriter }

// hasBarrier is the key in huma.Operation.Metadata that marks operations with a changeBarrier.
const hasBarrier = "barrier"

// describeBarrier adds UnconfirmedHeader to the OpenAPI description of an operation that can set
// it.
func describeBarrier(_ *huma.OpenAPI, o *huma.Operation) {
	for status, response := range o.Responses {
		if o.Metadata[hasBarrier] != nil && strings.HasPrefix(status, "2") {
			response.Headers = map[string]*huma.Param{adminapi.UnconfirmedHeader: {
				Description: "Comma-separated names of the cluster nodes that did not confirm the change. Absent if all nodes confirmed it.",
				Schema:      &huma.Schema{Type: huma.TypeString},
			}}
		}
	}
}

// awaitForwarded waits until the other nodes have received the messages that this node has
// published so far. Nodes that take longer than peerRPCTimeout are unconfirmed.
func (nc *NodeComponents) awaitForwarded(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peerRPCTimeout)
	defer cancel()
	var waiting sync.WaitGroup
	for _, n := range nc.Member.Nodes() {
		waiting.Go(func() { // exits when ctx is done, at the latest
			if n.Number != nc.Member.ID().Node && !nc.Routing.WaitReceived(ctx, n.Number) {
				noteUnconfirmed(ctx, n.Name)
			}
		})
	}
	waiting.Wait()
}

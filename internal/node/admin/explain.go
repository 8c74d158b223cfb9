package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

type explainInput struct {
	adminapi.ExplainQuery
	UTCOffset int `query:"utc_offset" minimum:"-1440" maximum:"1440" doc:"Time zone for the findings, in minutes east of UTC."`

	request *http.Request
}

// Resolve implements huma.Resolver.
func (in *explainInput) Resolve(ctx huma.Context) []error {
	in.request, _ = humago.Unwrap(ctx)
	return nil
}

// explain lets Options.Explain read the API with the credentials of the request.
func (a *api) explain(ctx context.Context, in *explainInput) (adminapi.Findings, error) {
	return a.Explain(&in.ExplainQuery, time.FixedZone("", in.UTCOffset*60), func(path string, result any) (err error) {
		r := in.request.Clone(ctx)
		if r.URL, err = url.Parse(path); err != nil {
			return err
		}
		response := bufferedResponse{discardingResponseWriter: discardingResponseWriter{header: http.Header{}}}
		a.router.ServeHTTP(&response, r)
		if response.code < http.StatusBadRequest {
			return json.Unmarshal(response.body.Bytes(), result)
		}
		f := &adminapi.Failure{Message: http.StatusText(response.code), Status: response.code}
		_ = json.Unmarshal(response.body.Bytes(), f) // on failure, f keeps the HTTP status text
		return f
	})
}

// bufferedResponse keeps a whole response in memory.
type bufferedResponse struct {
	discardingResponseWriter
	body bytes.Buffer
}

func (r *bufferedResponse) Write(b []byte) (int, error) { return r.body.Write(b) }

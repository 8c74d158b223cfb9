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
)

// ExplainQuery selects a client, or a message in the history, to explain.
type ExplainQuery struct {
	NodeParam
	Client  string    `query:"client" doc:"Client ID, IP address, or a destination such as $queue/NAME. With a selected message, only this subscriber."`
	Topic   string    `query:"topic" doc:"Whether messages on this topic would reach the client. Ignored with a selected message."`
	Filter  string    `query:"filter" doc:"Select the latest message that matches this topic filter."`
	At      time.Time `query:"at" doc:"Select the message that was published closest to this time."`
	Payload string    `query:"payload" doc:"Select the latest message whose payload contains this text."`
}

// SelectsMessage reports whether q is about a past message.
func (q *ExplainQuery) SelectsMessage() bool {
	return q.Filter != "" || q.Payload != "" || !q.At.IsZero()
}

// Findings is the response to an ExplainQuery.
type Findings struct {
	Findings []string `json:"findings" doc:"Sentences for a person to read. Their wording can change."`
}

type explainInput struct {
	ExplainQuery
	UTCOffset int `query:"utc_offset" minimum:"-1440" maximum:"1440" doc:"Time zone for the findings, in minutes east of UTC."`

	request *http.Request
}

// Resolve implements huma.Resolver.
func (in *explainInput) Resolve(ctx huma.Context) []error {
	in.request, _ = humago.Unwrap(ctx)
	return nil
}

// explain lets Options.Explain read the API with the credentials of the request.
func (a *api) explain(ctx context.Context, in *explainInput) (out Findings, err error) {
	out.Findings, err = a.Explain(&in.ExplainQuery, time.FixedZone("", in.UTCOffset*60), func(path string, result any) (err error) {
		r := in.request.Clone(ctx)
		if r.URL, err = url.Parse(path); err != nil {
			return err
		}
		response := bufferedResponse{discardingResponseWriter: discardingResponseWriter{header: http.Header{}}}
		a.router.ServeHTTP(&response, r)
		if response.code < http.StatusBadRequest {
			return json.Unmarshal(response.body.Bytes(), result)
		}
		f := &Failure{Message: http.StatusText(response.code), status: response.code}
		_ = json.Unmarshal(response.body.Bytes(), f) // on failure, f keeps the HTTP status text
		return f
	})
	return out, err
}

// bufferedResponse keeps a whole response in memory.
type bufferedResponse struct {
	discardingResponseWriter
	body bytes.Buffer
}

func (r *bufferedResponse) Write(b []byte) (int, error) { return r.body.Write(b) }

package main

import (
	"context"
	"io"
	"net/http"
	"net/url"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// eachClientBatch is like eachPage for the list of clients, but faster for long lists. It fetches
// binary batches, and requests the next one while the function each handles the current one. It
// modifies query.
func (a *adminCommand) eachClientBatch(query url.Values, each func([]adminapi.Client) (more bool, err error)) error {
	ctx, cancel := context.WithCancel(a.ctx)
	defer cancel()
	page, err := a.fetchClientBatch(ctx, query)
	for err == nil {
		current, fetched := page, make(chan struct{})
		a.warnIfPartial(current.Missing)
		if current.Next != "" {
			query.Set("after", current.Next)
			go func() { // exits after one request
				defer close(fetched)
				page, err = a.fetchClientBatch(ctx, query)
			}()
		}
		if more, err := each(current.Items); err != nil || !more || current.Next == "" {
			return err
		}
		<-fetched
	}
	return err
}

func (a *adminCommand) fetchClientBatch(ctx context.Context, query url.Values) (page adminapi.Page[adminapi.Client], err error) {
	response, err := a.request(ctx, http.MethodGet, "/api/v1/client-batches?"+query.Encode(), nil)
	if err != nil {
		return page, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return page, err
	}
	return adminapi.DecodeClientBatch(body)
}

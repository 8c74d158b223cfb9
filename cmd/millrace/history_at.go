package main

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/topic"
)

// historyAt prints the last message on each topic that matches filter, as of the given time.
func (a *adminCommand) historyAt(filter string, at *pastTimeFlag) error {
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return fmt.Errorf("filter %q: %w", filter, err)
	}
	v := url.Values{"at": {at.String()}, "limit": {"1000"}}
	// Narrow the query to the filter's literal prefix. "a/#" also matches "a", so the prefix must
	// not include the level before "#".
	fixed, _, _ := strings.Cut(strings.TrimSuffix(filter, "/#"), "+")
	if under := fixed[:strings.LastIndex(fixed, "/")+1]; under != "" {
		v.Set("under", under)
	}
	for {
		err := eachPage(a.ctx, &a.adminFlags, "/api/v1/history/topics", "after", v, func(list []admin.PastTopic) (bool, error) {
			for i := range list {
				if err := a.printLast(filter, &list[i]); err != nil {
					return false, err
				}
				v.Set("after", "/"+list[i].Topic) // avoids printing duplicates after a retry
			}
			return true, nil
		})
		if f, ok := errors.AsType[*apiError](err); !ok || f.Code != "indexing" {
			return err
		}
		fmt.Fprintln(a.errs, "millrace:", err)
	}
}

// printLast prints the last message of t if the topic matches filter. It fetches the message
// separately if the topic listing omitted its payload.
func (a *adminCommand) printLast(filter string, t *admin.PastTopic) error {
	if t.Message == nil || !topic.Match([]byte(filter), []byte(t.Topic)) {
		return nil
	}
	if t.Omitted == 0 {
		return a.printMessages([]admin.PastMessage{*t.Message})
	}
	at, err := time.Parse(time.RFC3339, t.Message.Time)
	if err != nil {
		return err
	}
	return a.printHistory(t.Topic, &pastTimeFlag{at}, &pastTimeFlag{at.Add(time.Millisecond)}, 1)
}

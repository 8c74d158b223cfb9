package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

func (nc *NodeComponents) localSessionMessages(client, after string, limit int) (page adminapi.Page[adminapi.SessionMessage], found bool, err error) {
	list, hasMore, found, err := nc.Broker.ListWaiting(client, &broker.WaitingQuery{After: after, Limit: limit, MaxBytes: pageBytes})
	page.Items = make([]adminapi.SessionMessage, len(list))
	for i, m := range list {
		item := adminapi.SessionMessage{
			ID: m.Name, State: "waiting", Topic: string(m.Topic), QoS: int(m.QoS), Published: nc.optionalDate(m.Published), Expires: nc.optionalDate(m.Expires), DeliveryID: m.DeliveryID,
			Properties: PropertiesIn(message.AppendWithoutPath(nil, m.Props)),
		}
		if m.IsSent {
			item.State = "in_flight"
		}
		item.Payload, item.PayloadBase64 = adminapi.PayloadOf(m.Payload)
		if page.Items[i] = item; hasMore {
			page.Next = m.Name
		}
	}
	return page, found, err
}

// callSessionOwner sends a request about the messages of a session, and returns the response of the
// node that has it.
func (a *api) callSessionOwner(ctx context.Context, q *clientsRPCRequest) (*clientsRPCResponse, error) {
	if !a.Replicas.Allows(feature.Keep) { // an older node would ignore the request
		return nil, fmt.Errorf("%w: single messages of a session are available once all nodes are upgraded", feature.ErrNotEnabled)
	}
	responses, missing, err := a.callOwners(ctx, "", q)
	if err != nil {
		return nil, err
	}
	if found, err := q.changeOutcome(responses, missing); err != nil {
		return nil, err
	} else if !found {
		return nil, a.explainMissingClient(ctx, q.Client)
	}
	return responses[slices.IndexFunc(responses, func(r nodeResponse[clientsRPCResponse]) bool { return r.value.Found })].value, nil
}

func (a *api) listSessionMessages(ctx context.Context, in *struct {
	ClientParams
	Paging
}) (page adminapi.Page[adminapi.SessionMessage], err error) {
	owner, err := a.callSessionOwner(ctx, &clientsRPCRequest{Client: in.Client, Messages: true, After: in.After, Limit: in.Limit})
	if err != nil {
		return page, err
	}
	return *owner.Messages, nil
}

func (a *api) cancelSessionMessage(ctx context.Context, in *struct {
	ClientParams
	Message string `path:"message" doc:"The field 'id' of the message."`
}) error {
	owner, err := a.callSessionOwner(ctx, &clientsRPCRequest{Client: in.Client, Cancel: in.Message})
	if err == nil && owner.Dropped == 0 {
		return NotFound("message %s does not wait in this session; it may have been sent, or have expired", in.Message)
	}
	return err
}

package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordinationclient "k8s.io/client-go/kubernetes/typed/coordination/v1"
)

const informers = 20

// comeback finds when the last of some watches or Leases has worked again after the servers were killed.
type comeback struct {
	killed atomic.Pointer[time.Time]
	left   sync.WaitGroup
	lock   sync.Mutex
	last   time.Duration
}

// expect returns a function that a client calls after each success, with the times of request and response.
func (c *comeback) expect() func(asked, answered time.Time) {
	c.left.Add(1)
	var once sync.Once
	return func(asked, answered time.Time) {
		if killed := c.killed.Load(); killed != nil && asked.After(*killed) {
			once.Do(func() {
				c.lock.Lock()
				defer c.lock.Unlock()
				c.last = max(c.last, answered.Sub(*killed))
				c.left.Done()
			})
		}
	}
}

// pause is about that of a reflector after its first failure.
func pause() {
	time.Sleep(800*time.Millisecond + rand.N(800*time.Millisecond))
}

// relistAlways starts over after each failure, as a new reflector with WatchList does, without decoding the objects.
func relistAlways(c client, resource, selector string, started *sync.WaitGroup, back func(asked, answered time.Time)) {
	for synced := false; ; pause() {
		asked := time.Now()
		request := c.RESTClient().Get().Resource(resource).Param("watch", "true").Param("fieldSelector", selector).
			Param("sendInitialEvents", "true").Param("resourceVersionMatch", "NotOlderThan").
			Param("allowWatchBookmarks", "true").MaxRetries(0)
		stream, err := request.Stream(ctx)
		if err != nil {
			continue
		}

		if reaches(stream, []byte(meta.InitialEventsAnnotationKey)) {
			if synced {
				relists.Add(1)
			} else {
				synced = true
				started.Done()
			}
			back(asked, time.Now())
			_, _ = io.CopyBuffer(struct{ io.Writer }{io.Discard}, stream, make([]byte, 1024))
		}
		stream.Close()
	}
}

func reaches(stream io.Reader, mark []byte) bool {
	buffer := make([]byte, 8192)
	for kept := 0; ; {
		read, err := stream.Read(buffer[kept:])
		if bytes.Contains(buffer[:kept+read], mark) {
			return true
		}
		if err != nil {
			return false
		}
		kept = copy(buffer, buffer[max(0, kept+read-len(mark)):kept+read])
	}
}

// renew keeps a Lease as a kubelet or a leader does.
func renew(leases coordinationclient.LeaseInterface, name string, period time.Duration, back func(asked, answered time.Time)) {
	var lease *coordination.Lease
	for wait := rand.N(period); ; {
		time.Sleep(wait)
		asked := time.Now()
		limited, cancel := context.WithTimeout(ctx, 10*time.Second)
		var err error
		if lease == nil {
			lease, err = leases.Get(limited, name, meta.GetOptions{})
		}
		if err == nil {
			lease.Spec.RenewTime = &meta.MicroTime{Time: asked}
			lease, err = leases.Update(limited, lease, meta.UpdateOptions{})
		}
		cancel()

		if err != nil {
			lease, wait = nil, min(period, time.Second+rand.N(time.Second))
			continue
		}
		wait = period
		back(asked, time.Now())
	}
}

// lead runs on the machine of the API server, as with kubeadm. In the process of the nodes it would wait for their goroutines.
func lead() {
	var leader comeback
	elections := connectFrom(net.IPv4(127, 0, 0, 1), "system:kube-controller-manager").coordination.Leases("kube-system")
	must(elections.Create(ctx, &coordination.Lease{ObjectMeta: meta.ObjectMeta{Name: "kube-controller-manager"}}, create))
	go renew(elections, "kube-controller-manager", 2*time.Second, leader.expect())
	report(&leader)
}

func storm(admin client, nodes, pods int, cold bool) {
	reflect := runReflector
	if cold {
		reflect = relistAlways
	}

	kubelets := make([]client, nodes)
	parallel(nodes, 8, func(i int) {
		name := meta.ObjectMeta{Name: nodeName(i)}
		kubelets[i] = connect("system:node:" + name.Name)
		must(kubelets[i].Nodes().Create(ctx, &core.Node{ObjectMeta: name}, create))
		must(kubelets[i].leases.Create(ctx, &coordination.Lease{ObjectMeta: name}, create))
	})
	parallel(pods, 16, func(i int) { must(admin.Pods("default").Create(ctx, pod(i, nodes), create)) })

	var started sync.WaitGroup
	var leases, ofNodes, ofPods comeback

	started.Add(3*nodes + informers)
	for i, kubelet := range kubelets {
		go reflect(kubelet, "pods", "spec.nodeName="+nodeName(i), &started, ofNodes.expect())
		go reflect(kubelet, "nodes", "metadata.name="+nodeName(i), &started, ofNodes.expect())
		go reflect(kubelet, "services", "", &started, ofNodes.expect())
		go renew(kubelet.leases, nodeName(i), 10*time.Second, leases.expect())
	}
	for range informers {
		go reflect(connect("system:kube-controller-manager"), "pods", "", &started, ofPods.expect())
	}
	started.Wait()
	report(&leases, &ofNodes, &ofPods)
	fmt.Println(relists.Load())
}

// report prints "rest". The caller then kills the servers, sends a line, and starts them again.
func report(all ...*comeback) {
	fmt.Println("rest")
	must(os.Stdin.Read(make([]byte, 1)))
	killed := time.Now()
	relists.Store(0)

	for _, each := range all {
		each.killed.Store(&killed)
	}
	for _, each := range all {
		each.left.Wait()
		fmt.Printf("%.1f\n", each.last.Seconds())
	}
}

// What real clients do to an API server: client-go, protobuf, HTTP/2, and for each node an identity, a connection and
// watches. A user's token is its name.
//
// Usage: load URL PID,PID NODES PODS [leader | storm | cold-storm | unrelated | watches]. It prints a line for each phase: name, operations,
// seconds, and the servers' CPU seconds and MiB.
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	coordinationclient "k8s.io/client-go/kubernetes/typed/coordination/v1"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
)

const protobuf = "application/vnd.kubernetes.protobuf"

var (
	ctx    = context.Background()
	create = meta.CreateOptions{}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// client has one connection.
type client struct {
	*coreclient.CoreV1Client
	leases       coordinationclient.LeaseInterface
	coordination *coordinationclient.CoordinationV1Client
}

// machines counts the clients that have an address of their own.
var machines atomic.Uint32

// connect makes a client on a machine of its own.
func connect(user string) client {
	number := machines.Add(1)
	return connectFrom(net.IPv4(127, 1+byte(number>>16), byte(number>>8), byte(number)), user)
}

func connectFrom(address net.IP, user string) client {
	config := &rest.Config{
		Host:               os.Args[1],
		BearerToken:        user,
		QPS:                -1,
		DisableCompression: true,
		// client-go shares no connection that has a dialer of its own.
		Dial:            (&net.Dialer{LocalAddr: &net.TCPAddr{IP: address}}).DialContext,
		TLSClientConfig: rest.TLSClientConfig{Insecure: true},
		ContentConfig:   rest.ContentConfig{ContentType: protobuf},
	}
	http := must(rest.HTTPClientFor(config))
	leases := must(coordinationclient.NewForConfigAndClient(config, http))
	return client{must(coreclient.NewForConfigAndClient(config, http)), leases.Leases(core.NamespaceNodeLease), leases}
}

func usage() (cpuSeconds float64, mebibytes int) {
	for pid := range strings.SplitSeq(os.Args[2], ",") {
		stat := strings.Fields(string(must(os.ReadFile("/proc/" + pid + "/stat"))))
		cpuSeconds += float64(must(strconv.Atoi(stat[13]))+must(strconv.Atoi(stat[14]))) / 100
		mebibytes += must(strconv.Atoi(stat[23])) * os.Getpagesize() >> 20
	}
	return
}

func parallel(count, workers int, work func(int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for i := int(next.Add(1)) - 1; i < count; i = int(next.Add(1)) - 1 {
				work(i)
			}
		})
	}
	group.Wait()
}

func phase(name string, count, workers int, work func(int)) {
	before, _ := usage()
	start := time.Now()
	parallel(count, workers, work)
	seconds := time.Since(start).Seconds()

	// The last events are still on their way.
	time.Sleep(300 * time.Millisecond)
	after, mebibytes := usage()
	fmt.Printf("%s\t%d\t%.2f\t%.2f\t%d\n", name, count, seconds, after-before, mebibytes)
}

// follow watches until the program ends. A node may watch a ConfigMap once the authorizer has seen the pod that uses it.
func follow(start func(context.Context, meta.ListOptions) (watch.Interface, error), selector string) {
	options := meta.ListOptions{FieldSelector: selector, ResourceVersion: "0", AllowWatchBookmarks: true}
	watcher, err := start(ctx, options)
	for tries := 0; errors.IsForbidden(err) && tries < 100; tries++ {
		time.Sleep(100 * time.Millisecond)
		watcher, err = start(ctx, options)
	}

	events := must(watcher, err).ResultChan()
	go func() {
		for range events {
		}
	}()
}

func write(admin client, nodes, pods int) {
	kubelets := make([]client, nodes)
	leases := make([]*coordination.Lease, nodes)
	phase("a node connects, with 3 watches", nodes, 8, func(i int) {
		name := meta.ObjectMeta{Name: nodeName(i)}
		kubelet := connect("system:node:" + name.Name)
		kubelets[i] = kubelet
		must(kubelet.Nodes().Create(ctx, &core.Node{ObjectMeta: name}, create))
		leases[i] = must(kubelet.leases.Create(ctx, &coordination.Lease{ObjectMeta: name}, create))
		follow(kubelet.Pods("").Watch, "spec.nodeName="+name.Name)
		follow(kubelet.Nodes().Watch, "metadata.name="+name.Name)
		follow(kubelet.Services("").Watch, "")
	})

	phase("create a pod", pods, 16, func(i int) {
		must(admin.Pods("default").Create(ctx, pod(i, nodes), create))
	})
	phase("its node watches one of its ConfigMaps", mapsOfPod*pods, 16, func(i int) {
		follow(kubelets[i/mapsOfPod%nodes].ConfigMaps("default").Watch, "metadata.name="+mapName(i))
	})
	phase("its node patches its status", pods, 16, func(i int) {
		pods := kubelets[i%nodes].Pods("default")
		must(pods.Patch(ctx, podName(i), types.StrategicMergePatchType, running(i), meta.PatchOptions{}, "status"))
	})

	phase("renew a Lease 5 times", nodes, 16, func(i int) {
		for range 5 {
			leases[i].Spec.RenewTime = &meta.MicroTime{Time: time.Now()}
			leases[i] = must(kubelets[i].leases.Update(ctx, leases[i], meta.UpdateOptions{}))
		}
	})
	phase("create a ConfigMap that one node watches", min(1000, pods), 1, func(i int) {
		must(admin.ConfigMaps("default").Create(ctx, &core.ConfigMap{ObjectMeta: meta.ObjectMeta{Name: mapName(i)}}, create))
	})
	phase("create a Service that all nodes watch", 50, 1, func(i int) {
		must(admin.Services("default").Create(ctx, service(i), create))
	})
}

func read(admin client, nodes int) {
	phase("an informer of all pods starts", 3, 1, func(int) {
		source := cache.NewListWatchFromClient(admin.RESTClient(), "pods", "", fields.Everything())
		informer := cache.NewSharedInformer(source, &core.Pod{}, 0)
		stop := make(chan struct{})
		go informer.Run(stop)
		cache.WaitForCacheSync(stop, informer.HasSynced)
		close(stop)
	})

	phase("list the pods of a node", 500, 4, func(i int) {
		must(admin.Pods("").List(ctx, meta.ListOptions{FieldSelector: "spec.nodeName=" + nodeName(i%nodes)}))
	})
	phase("list pods by a label", 200, 4, func(i int) {
		must(admin.Pods("default").List(ctx, meta.ListOptions{LabelSelector: fmt.Sprint("app=a", i)}))
	})
	phase("list pods by phase", 100, 4, func(int) {
		must(admin.Pods("").List(ctx, meta.ListOptions{FieldSelector: "status.phase=Failed"}))
	})

	listAs := func(accept string) func(int) {
		return func(int) {
			request := admin.RESTClient().Get().Resource("pods").SetHeader("Accept", accept+";v=v1;g=meta.k8s.io")
			must(io.Copy(io.Discard, must(request.Stream(ctx))))
		}
	}
	phase("metadata of all pods", 8, 1, listAs(protobuf+";as=PartialObjectMetadataList"))
	phase("table of all pods", 4, 1, listAs("application/json;as=Table"))
}

func apply(admin client, rules int) {
	phase(fmt.Sprint("apply a custom object with ", rules, " rules"), 20000/rules, 1, func(i int) {
		request := admin.RESTClient().Patch(types.ApplyPatchType).AbsPath(routePath).Param("fieldManager", "load")
		must(request.SetHeader("Accept", "application/json").Body(route(rules, i)).DoRaw(ctx))
	})
}

func main() {
	nodes := must(strconv.Atoi(os.Args[3]))
	pods := must(strconv.Atoi(os.Args[4]))
	admin := connect("admin")
	switch os.Args[len(os.Args)-1] {
	case "leader":
		lead()
		return
	case "storm", "cold-storm":
		storm(admin, nodes, pods, os.Args[5] == "cold-storm")
		return
	case "unrelated", "watches":
		unrelated(admin, os.Args[5] == "watches")
		return
	}

	request := admin.RESTClient().Post().AbsPath("/apis/apiextensions.k8s.io/v1/customresourcedefinitions")
	must(request.SetHeader("Content-Type", "application/json").Body([]byte(definition)).DoRaw(ctx))

	write(admin, nodes, pods)
	read(admin, nodes)
	apply(admin, 20)
	apply(admin, 2000)
	phase("a second at rest", 60, 1, func(int) { time.Sleep(time.Second) })
}

# The daemon lacks the runtime's mounts, as in the DaemonSet. cri-dockerd names a namespace by its
# process, and containerd can keep it in its own state directory.

on n1 sh -ec 'mkdir /run/state; touch /run/state/pod; unshare --net=/run/state/pod true'
on n1 unshare --net sleep 601 &
eventually on n1 pgrep -fx 'sleep 601'

crash n1 weftd
on n1 unshare --mount sh -ec 'mount -t tmpfs tmpfs /run/state; exec weftd' >>n1/weftd.log 2>&1 &
eventually answers '"ready": *true' n1 weft status -o json

ln -s weft bin/weft-cni
for path in /run/state/pod "/proc/$(on n1 pgrep -fx 'sleep 601')/ns/net"; do
    on n1 env CNI_COMMAND=ADD CNI_CONTAINERID="c${path//\//-}" CNI_NETNS="$path" CNI_IFNAME=eth0 CNI_PATH=/ weft-cni \
        <<<'{"cniVersion": "1.0.0", "name": "weft", "type": "weft-cni"}'
    eventually on n1 nsenter --net="$path" busybox ping -c1 -w2 203.0.113.10
done
eventually is_healthy n1

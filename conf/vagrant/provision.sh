#!/bin/bash
# Makes a Debian or RPM guest a Weft node with one container. Repeating it upgrades the node.
#
# The Vagrantfile uploads the files in $setup, and sets NAME, NODE_ID, ADDRESS, SEEDS, ENCRYPTION and FAULTS.
set -euo pipefail

PATH=$PATH:/usr/local/bin
setup=/tmp/weft-setup
image=docker.io/library/busybox

main() {
    trap 'rm -r "$setup"' EXIT
    command -v nft >/dev/null || install_packages nftables
    command -v podman >/dev/null || install_packages podman
    if systemctl is-active --quiet firewalld; then open_firewalld; fi

    install_weft
    configure_weft
    systemctl enable --quiet weftd
    systemctl restart weftd
    wait_until_ready

    set_up_podman
    start_container
}

install_packages() {
    if command -v apt-get >/dev/null; then
        apt-get update -q
        apt_install "$@"
    else
        dnf install -y "$@"
    fi
}

# A new guest may be installing its updates.
apt_install() {
    DEBIAN_FRONTEND=noninteractive apt-get install -q -y -o DPkg::Lock::Timeout=300 "$@"
}

install_weft() {
    # An earlier tarball would hide the files of a package.
    rm -f /usr/local/bin/weft{,d,-cni} /usr/local/lib/systemd/system/weft*.service

    case $(echo "$setup"/package.*) in
    *.deb) apt_install --reinstall --allow-downgrades "$setup/package.deb" ;;
    *.rpm) rpm --upgrade --force "$setup/package.rpm" ;;
    *) tar -C / -xzf "$setup"/package.* ;;
    esac
    systemctl daemon-reload
}

configure_weft() {
    install -D -m 600 "$setup/keys" /etc/weft/keys
    install -D -m 644 "$setup/web.yaml" /etc/weft/manifests/web.yaml
    install -d -m 700 /var/lib/weft
    [[ -e /var/lib/weft/node-id ]] || echo "$NODE_ID" >/var/lib/weft/node-id

    cat >/etc/weft/weft.toml <<END
network = "vagrant"
seeds = ["${SEEDS// /\", \"}"]

[underlay]
address = "$ADDRESS"

[encryption]
mode = "$ENCRYPTION"
END
    if $FAULTS; then printf '\n[testing]\nfaults = true\n' >>/etc/weft/weft.toml; fi
}

wait_until_ready() {
    local deadline=$((SECONDS + 300))
    until [[ $(weft status -o json) == *'"ready": true'* ]]; do
        ((SECONDS < deadline)) || { weft status; exit 1; }
        sleep 1
    done
}

# Has the effect of the commands in docs/operations.md.
open_firewalld() {
    [[ ! -e /etc/firewalld/zones/weft.xml ]] || return 0

    echo '<zone><interface name="weft0"/><service name="dns"/></zone>' >/etc/firewalld/zones/weft.xml
    write_policy from-weft weft ANY ACCEPT -1
    write_policy to-weft ANY weft ACCEPT -1
    write_policy drop-to-weft drop weft DROP -2

    firewall-cmd --quiet --permanent --add-port 4788-4789/udp --add-port 7946/udp
    firewall-cmd --quiet --reload
}

# write_policy NAME FROM TO TARGET PRIORITY
write_policy() {
    cat >"/etc/firewalld/policies/$1.xml" <<END
<policy target="$4" priority="$5"><ingress-zone name="$2"/><egress-zone name="$3"/></policy>
END
}

set_up_podman() {
    # Before 4.6, podman takes network plugins only through CNI.
    if [[ $(podman --version) == *" 4."[0-5].* && ! -e /etc/containers/containers.conf ]]; then
        [[ -d /usr/lib/cni ]] || install_packages containernetworking-plugins
        printf '[network]\nnetwork_backend = "cni"\n' >/etc/containers/containers.conf
    fi

    weft containers setup podman
    # It also stops the containers at shutdown, but only if it has been started.
    systemctl enable --quiet --now podman-restart
}

start_container() {
    if podman container exists "web-$NAME"; then
        podman start "web-$NAME"
        return
    fi

    podman image exists "$image" || podman pull --quiet "$image"
    podman run --detach --name "web-$NAME" --label app=web --network weft --restart always --stop-timeout 0 \
        "$image" sh -c "echo hello from $NAME >/index.html; exec httpd -f -h /"
}

main

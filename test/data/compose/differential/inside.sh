#!/bin/sh
# Prints what a container sees, as `NAME: VALUE`. BusyBox's shell has all these tools built in.
echo "user: $(id)"
echo "directory: $PWD"
echo "hostname: $(hostname | sed -E 's/^[0-9a-f]{12}$/ID/').$(cat /proc/sys/kernel/domainname)"
echo "somaxconn: $(cat /proc/sys/net/core/somaxconn)"
sed 's/^/limit: /' /proc/self/limits
grep -E '^(CapBnd|NoNewPrivs|Seccomp|Cpus_allowed_list):' /proc/self/status
tr '\0' '\n' </proc/1/environ | grep ^NVIDIA_ | sed 's/^/GPU: /'

awk '$2 ~ "^/mnt|^/srv|^/dev/shm" { print "mount " $2 ":", $3, $4 }' /proc/mounts
awk '$5 ~ "^/mnt" && $7 ~ "^shared" { print "mount " $5 ": shared" }' /proc/self/mountinfo
find /mnt /srv | while read -r path; do
    echo "mode $path: $(stat -c '%F %a %u:%g' "$path")"
    [ ! -f "$path" ] || echo "content $path: $(xargs <"$path")"
done

grep -oh -E 'search\.test|timeout:1|.*fixed\.test' /etc/resolv.conf /etc/hosts | sed 's/^/resolver: /'
for name in web front alias linked; do
    echo "reaches $name: $(timeout 5 fetch $name 80 | tail -n 1)" &
done
for port in 8000 8001 8002 8003 8004; do
    echo "local port $port: $(timeout 5 fetch 127.0.0.1 $port | head -c 12 | tail -c 3)" &
done
wait

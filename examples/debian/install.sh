# Installs packages over the unpacked essential ones, and outputs the whole root.
chmod -R u+w /etc /var
# Unpacking is much faster without fakeroot, and a tree has no owners anyway.
dpkg --force-depends,not-root --unpack $essential
fakeroot-sysv dpkg --force-depends --configure --pending
echo 'man-db man-db/auto-update boolean false' | debconf-set-selections
dpkg --force-depends,not-root --skip-same-version --unpack *.deb
fakeroot dpkg --configure --pending
# Without these files, which have times and inode numbers, a root that is built again is the same.
rm -f /var/log/*.log /var/cache/ldconfig/aux-cache
mkdir "$out"
find / -mindepth 1 -maxdepth 1 ! -name build ! -name dev ! -name proc ! -name tmp -exec cp -RP -t "$out" {} +

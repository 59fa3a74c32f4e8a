//! What a file has besides its content survives a move and a backup.

use super::Shop;
use crate::apps::bucket::{RESTIC, load_restic};
use anyhow::ensure;
use warren_test::images::Image;
use warren_test::testbed;

/// The two binary attributes are an ACL for user 1234, and `cap_net_raw=ep`.
const CREATE: &str = r"
import os
os.mkdir('odd'); os.chdir('odd')
open('file', 'w').write('content')
open(b'\xff\n', 'w').close()
open('sparse', 'w').truncate(64 << 20)
os.link('file', 'twin'); os.symlink('/etc', 'link'); os.mkfifo('pipe')
os.chown('file', 1234, 5678); os.chmod('file', 0o6751); os.utime('file', ns=(1, 1234567890123456789))
os.setxattr('..', 'user.root', b'yes')
os.setxattr('file', 'security.capability', bytes.fromhex('01000002' '00200000' + '00' * 12))
acl = '02000000 01000600ffffffff 02000400d2040000 04000400ffffffff 10000400ffffffff 20000000ffffffff'
os.setxattr('sparse', 'system.posix_acl_access', bytes.fromhex(acl))
";

const DESCRIBE: &str = "
import os
for path in [b'.', b'odd'] + sorted(b'odd/' + name for name in os.listdir(b'odd')):
    s = os.lstat(path)
    names = sorted(os.listxattr(path, follow_symlinks=False))
    print(path, oct(s.st_mode), s.st_uid, s.st_gid, s.st_nlink, s.st_mtime_ns, s.st_size, s.st_blocks < 99)
    print([(name, os.getxattr(path, name)) for name in names], os.path.islink(path) and os.readlink(path))
";

async fn python(shop: &Shop, machine: usize, script: &str) -> anyhow::Result<String> {
    let directory = format!("--chdir={}", shop.directory(machine).await?.display());
    testbed::run("env", &[&directory, "/usr/bin/python3"], script)
}

#[tokio::test]
async fn attributes_survive_a_move_and_a_backup() {
    let test = concat!(module_path!(), "::attributes_survive_a_move_and_a_backup");
    let run = async {
        Image::build(RESTIC).await?;
        let shop = Shop::start(2).await?;
        load_restic(&shop.fleet).await?;
        shop.run("warren app stop shop").await?;
        python(&shop, 1, CREATE).await?;
        let original = python(&shop, 1, DESCRIBE).await?;

        shop.run("warren volume move shop_db --to m1").await?;
        let moved = python(&shop, 0, DESCRIBE).await?;
        ensure!(moved == original, "{moved}\ninstead of\n{original}");

        shop.run("mkdir bucket; warren backup setup $PWD/bucket").await?;
        shop.run("warren volume restore shop_db --yes").await?;
        let restored = python(&shop, 0, DESCRIBE).await?;
        ensure!(restored == original, "{restored}\ninstead of\n{original}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
